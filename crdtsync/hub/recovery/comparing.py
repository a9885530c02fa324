"""Reads all rows of a table without a trusted base, and hands those that differ to `observer.py`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cached_property
from itertools import chain

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.spelling import key_text
from crdtsync.hub.operations.comparison import Mismatch, Vanished
from crdtsync.hub.operations.reading import chunks
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.belonging import BranchView, follows_parents
from crdtsync.hub.recovery.link_notes import LinkNotes
from crdtsync.hub.recovery.open_gaps import OpenGap, open_gap
from crdtsync.hub.recovery.unmerged_edits import await_merges
from crdtsync.hub.rules.ids.enforced import EnforcedKeys
from crdtsync.hub.rules.privacy.screen import Outside
from crdtsync.hub.safety.verification.passes import Abandoned, Job, Pass
from crdtsync.hub.safety.verification.repairs import RECORDS_AT_ONCE
from crdtsync.hub.store.links import gaps
from crdtsync.hub.tasks.steps import Steps


class Comparing(Pass):
    """The log is observed from before the listing until after it, so the links end with the table's state."""

    def __init__(self, job: Job, gap: OpenGap) -> None:
        super().__init__(job)
        self._gap = gap

    def run(self) -> Steps[None]:
        pipeline, comparison = self._job.pipeline, self._comparison
        for row in flow_conflicts.open_conflicts_of(pipeline.state, self._flow.name, "deletions", "restore"):
            flow_conflicts.lapse(pipeline.state, row["id"], "The table is compared again.")
        yield from self._timing.catch_up(self._clock.time())
        if not self._gap.lacks_base:
            yield from await_merges(self._job)
        pipeline.follow_renames()
        self._finish_moves()
        comparison.started = self._clock.time()
        for _, mismatches, _ in self._listed():
            if any(map(comparison.awaits_rename, mismatches)):
                raise Abandoned
            standings = zip(mismatches, comparison.standings(mismatches, takes_unknown=True), strict=True)
            self.repairs.take([each.event for each, standing in standings if each.event and standing == "counts"])
            yield from self._rest(asked_system=True)
        missing = yield from self._missing()
        places = Places(Work(pipeline.state), self._side.route)
        unmoved = places.unmoved(self._awaits_row, self._changed_fields)
        # These were sought only under their old keys, and the hub may have moved their rows and forgotten that.
        unfound = {key for key in missing if places.get(key).location}
        unfound -= {key for key in unfound & unmoved if not any(map(self._changed_fields, places.get(key).records))}
        for events in comparison.deletions({key: each for key, each in missing.items() if key not in unfound}):
            self.repairs.take(events)
            yield from self._rest(asked_system=True)
        yield from self._timing.catch_up(self._clock.time())
        unique = set() if self._gap.has_gone_back else self._side.unique_fields(self._job.connector)
        if self._drop_moves(lambda key, _: key in unfound or self._may_be_other_row(key, unique, unmoved)) or unfound:
            raise Abandoned  # the next pass lists those rows under their own keys
        kept = [each.key for each in comparison.expected(sorted(comparison.confirmed)) if each.link.exists]
        if kept and self._lacks_row(*kept):
            raise Abandoned  # the second look has met a new row with a lost one's local id, as the log has shown by now

    def _missing(self) -> Steps[dict[str, Vanished]]:
        """Return the records that the table should have, or is thought to have, and has not listed."""
        missing = dict[str, Vanished]()
        for keys in self._forgotten_members():  # first, since they may become members meanwhile
            missing |= self._vanished(keys)
            yield from self._rest(asked_system=False)
        for mismatches in self._comparison.absent():
            doubtful = [each for each in mismatches if each.link.exists or not self._has_unsent_parent(each)]
            missing |= {each.key: Vanished(each.link.version, each.link.ref) for each in doubtful}
            yield from self._rest(asked_system=False)
        for keys in chain(self._comparison.absent_before_deletion(), self._comparison.absent_without_record()):
            missing |= self._vanished(keys)
            yield from self._rest(asked_system=False)
        return missing

    def _vanished(self, keys: list[str]) -> dict[str, Vanished]:
        links = (link for _, link in self._side.states(self._job.pipeline.state, keys))
        return {key: Vanished(link.version, link.ref) for key, link in zip(keys, links, strict=True)}

    def _forgotten_members(self) -> Iterator[list[str]]:
        """Yield the keys of the rows that a branch lacks, and that are outside its subset only by outdated records."""
        pipeline, flow = self._job.pipeline, self._flow
        if not (self._gap.lacks_base and follows_parents(pipeline, flow.system, flow.entity)):
            return
        branch = BranchView(pipeline, self._side.route)
        for keys in self._comparison.unlisted_records():
            states = zip(keys, self._side.states(pipeline.state, keys), strict=True)
            outside = (key for key, (merged, link) in states if isinstance(merged, Outside) and not link.exists)
            yield list(filter(branch.includes, outside))

    def _has_unsent_parent(self, row: Mismatch) -> bool:
        """Return whether a missing row is simply due with its parent, which has come since that table was compared."""
        work = Work(self._job.pipeline.state)
        for field, route in self._compared_parents:
            if (key := row.merged.values.get(field)) is not None:
                link = work.link(parent := work.record(route.flow.entity, key_text(key)), route.link_prefix)
                if parent.merged.exists and not (link.exists or link.found):
                    return True
        return False

    @cached_property
    def _compared_parents(self) -> list[tuple[str, Route]]:
        """Return each field with a foreign key, and the route that reads its parent here, unless that has a gap."""
        pipeline = self._job.pipeline
        parents = EnforcedKeys.as_last_seen(pipeline.config, pipeline.state, self._flow.system).by_entity()
        return [
            (field, pipeline.routes[flow.name])
            for field, parent in parents[self._flow.entity].items()
            for flow in pipeline.config.flows_about(parent)
            if flow.inbound and flow.system == self._flow.system and open_gap(pipeline.state, flow.name) is None
        ]

    def _finish_moves(self) -> None:
        """A row that was to follow its record to a new key, and has left the old one, is looked for under the new."""
        LinkNotes(self._job.pipeline, self._side).finish_moves(self._clock.time(), self._lacks_row)
        places = Places(Work(self._job.pipeline.state), self._side.route)
        unmoved = places.unmoved(self._awaits_row, self._changed_fields)
        self._drop_moves(lambda key, old_key: key not in unmoved and self._lacks_row(old_key))

    def _may_be_other_row(self, key: str, unique: set[str], unmoved: set[str]) -> bool:
        """A changed row under the old key may be another record's after a forgotten swap, and must not be moved.

        Moves are stored before they are sent, so only a hub that has lost a part of its state can have forgotten one.
        An unchanged text in a `unique` field proves that the row is the record's own, unless a restore has freed it.
        So does its being `unmoved`, unless the record is deleted, since a removal leaves no row under the new key.
        """
        is_successor = self._job.source.gaps.taken_over_at or not self._job.pipeline.layouts.standing.alone
        if not (self._gap.lacks_base and (self._gap.state_time or is_successor)):
            return False
        ((merged, link),), changed = self._side.states(self._job.pipeline.state, [key]), self._changed_fields(key)
        has_own_text = any(isinstance(link.known.get(name), str) for name in unique - changed)
        return bool(changed) and not (has_own_text or (merged.exists and key in unmoved))

    def _changed_fields(self, key: str) -> set[str]:
        ((_, link),) = self._side.states(self._job.pipeline.state, [key])
        return set(link.found.base if link.found else ())

    def _drop_moves(self, is_doubtful: Callable[[str, str], bool]) -> bool:
        """Expect some records under their own keys instead of their old ones.  Return whether there were any."""
        pipeline, route = self._job.pipeline, self._side.route
        before, has_dropped = Places(Work(pipeline.state), route), False
        for keys in chunks(before.all_keys(), RECORDS_AT_ONCE):
            moved = [key for key in keys if (old := before.get(key).location) and is_doubtful(key, old)]
            has_dropped |= bool(moved)
            with pipeline.work() as work:
                work.atomic = True
                for key in Places(work, route).chains_of(moved):  # or a key would have two records, or none
                    self._drop_move(work, key)
        return has_dropped

    def _drop_move(self, work: Work, key: str) -> None:
        """Nothing says any more whose the rows under the two keys are, so no difference there is the side's edit."""
        route = self._side.route
        places = Places(work, route)
        for record in work.records(self._flow.entity, [key, places.get(key).location or key]):
            link = work.link(record, route.link_prefix)
            held_rows.end_finding(record, route, link)
            gaps.doubt_row(link, work.clock.unique_id(), knows_base=not self._gap.lacks_base)
            record.dirty[route.link_prefix] = route.rules
            record.touch(())
        places.expect_at_own_key(key)
