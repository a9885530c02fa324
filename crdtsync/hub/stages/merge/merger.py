"""Computes an expanded record from the edits of all systems."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.equality import equal, equal_fields
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.validation import Validator, threshold
from crdtsync.hub.mapping.values import plain
from crdtsync.hub.records.held_deletions import has_void_edits
from crdtsync.hub.records.merged import NUMBER_OF_COPIES, WHOLE_RECORD, Decision, Former, Winner, is_parking_key
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.recovery.cascades import note_unseen_row
from crdtsync.hub.recovery.undated import UndatedEdits
from crdtsync.hub.spec import COPIES, POLICIES, STORE, HubConfig
from crdtsync.hub.stages.merge.calls import Call, take_calls
from crdtsync.hub.stages.merge.candidates import Editor, candidates_of, set_winner
from crdtsync.hub.stages.merge.conflicts import Conflicts
from crdtsync.hub.stages.merge.contested_deletions import ContestedDeletions
from crdtsync.hub.stages.merge.contradictions import Contradictions
from crdtsync.hub.stages.merge.copied_totals import count_once
from crdtsync.hub.stages.merge.corrections import correct
from crdtsync.hub.stages.merge.creations import Creations
from crdtsync.hub.stages.merge.equal_rows import JUDGED, EqualRows
from crdtsync.hub.stages.merge.ledgers import Ledgers, LevelChange
from crdtsync.hub.stages.merge.lost_updates import LostUpdates
from crdtsync.hub.stages.merge.moved_rows import MovedRows
from crdtsync.hub.stages.merge.policies import RESOLUTION, Candidate, Policies, disagree, is_plain, replaces_rivals_null
from crdtsync.hub.stages.merge.publishing import Earlier, publish, withdrawal
from crdtsync.hub.stages.merge.reinserted_rows import keep_shares, restart_totals, totals_of_kept_row
from crdtsync.hub.stages.merge.remote_edits import take_remote_edits
from crdtsync.hub.stages.merge.service_edits import ServiceEdits, restore_map
from crdtsync.hub.stages.merge.starts import Starts
from crdtsync.hub.stages.merge.totals import Total
from crdtsync.hub.stages.merge.voided_edits import VoidedEdits
from crdtsync.hub.stages.merge.write_checks import WriteChecks, comparable
from crdtsync.hub.store.links import corrections
from crdtsync.hub.store.links.edit import ACCUMULATING, EXISTS, INITIAL, NEVER, TICK, UNKNOWN, Edit
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import LinkInfo

log = logging.getLogger("crdtsync.hub")

SECOND_WRITER = "Only {} should write these records, and two systems have edited the field at the same time."


class _MergedLink(NamedTuple):
    prefix: str
    system: str
    name: str
    dropped: set[str]  # the fields whose edits no longer count


class Merger:
    """Merges the records of one entity."""

    def __init__(
        self,
        config: HubConfig,
        fields: Fields,
        routes: list[Route],
        links: dict[str, LinkInfo],
        conflicts: Conflicts,
        creations_of: Callable[[str], Creations],
    ) -> None:
        """`routes` are those that read the entity's records, the one with the preferred initial values first.

        `links` are, by prefix, all whose edits are merged, including those of flows that were removed.
        `creations_of` returns the `creations` of any entity's merger.
        """
        specs = fields.entity.fields
        self.fields, self._routes, self.conflicts = fields, routes, conflicts
        self._filters = [route for route in routes if route.flow.where or route.flow.transform]
        flows = config.whole.flows_about(fields.entity.name)
        self._has_one_way_target = bool({flow.link for flow in flows} - {flow.link for flow in flows if flow.inbound})
        self._policies = Policies(specs)
        self.write_checks = WriteChecks(conflicts.store, fields, Validator(fields.entity, config.folder))
        self._service_edits = ServiceEdits(fields, self._policies, conflicts, self.write_checks)
        self._ledgers = Ledgers(fields, routes, conflicts)
        self._totals = [Total(name, parts, self._ledgers) for name, parts in fields.totals.items()]
        self._single_ledgers = fields.stored_ledgers.difference(*fields.totals.values())
        self.moved_rows = MovedRows(fields, self._single_ledgers)
        self.creations = Creations(config, routes, conflicts, creations_of)
        self._undated = UndatedEdits(routes, conflicts)
        self.voided_edits = VoidedEdits(routes, self._policies, conflicts)
        self._contested_deletions = ContestedDeletions(fields, routes, self.voided_edits, conflicts)
        self.equal_rows = EqualRows(routes, self.voided_edits, conflicts)
        self._contradictions = Contradictions(routes, conflicts)
        self.starts = Starts(fields.entity, routes, conflicts)
        self._lost_updates = LostUpdates(config, fields.entity.name, routes, conflicts)
        self._limits = {
            name: threshold(spec.review_above) for name, spec in specs.items() if spec.review_above is not None
        }
        self._counters = {name for name, spec in specs.items() if spec.merge == "sum"}
        self._computed = {name for name, spec in specs.items() if not is_plain(spec)} | self._contradictions.fields
        # An edit of a field that its flow no longer reads stays, or the field would go back to an older value.  But
        # where it could win against every later edit, it has to go.
        lasting = {name for name, spec in specs.items() if spec.merge not in ("lww", "manual", *ACCUMULATING)}
        self._links = [
            _MergedLink(route.link_prefix, route.flow.system, route.flow.link, lasting - _read_fields(route, lasting))
            for route in routes
        ]
        removed = [prefix for prefix in links if all(prefix != route.link_prefix for route in routes)]
        self._links += [_MergedLink(prefix, links[prefix].system, links[prefix].name, lasting) for prefix in removed]

    def merge(self, work: Work, record: Record) -> None:
        """Bring the record's merged state up to date, and set what its map has to get."""
        merged, records = record.merged, work.entity(record.entity)
        if is_parking_key(record.key) or (record.cause.movements and self._merge_movements(work, record)):
            return
        stored, calls = self._read_map(work, record)
        if merged.erased:
            record.delete = bool(stored)
            if any(work.link(record, route.link_prefix).unmerged for route in self._routes):
                # Another node has read the row before it knew of the erasure, and has stored its values again.
                queues.put(work.state, queues.MERGE, {"erase": record.key, "entity": record.entity})
            return
        if self.fields.entity.is_computed:
            restore_map(record, stored)
            return
        before, existed, winners = dict(merged.values), merged.exists, merged.winners
        levels: list[LevelChange] = []
        editors = self.editors(work, record)
        if self._service_edits.predates_deletion(record, stored):
            log.warning("%s was deleted after a write through the API, so the hub takes that write back", record.name)
        elif record.cause.has_races or not equal_fields(stored, before):
            stored = comparable(stored, before)
            self._service_edits.note(record, editors, stored, calls)
        else:
            stored = dict(before)  # which tells JSON's true from 1
        is_undecided = held_rows.list_if_undecided(record, self._routes)
        if not merged.is_held:
            self._merge_rows(work, record, editors, before)
        if merged.exists:
            if not merged.is_held:
                levels = self._ledgers.merge(work, record, self._single_ledgers, editors, stored)
                for total in self._totals:
                    levels += total.merge(work, record, editors, stored)
            record.updates |= self._map_updates(record, stored)
        else:
            record.delete = existed or not stored.keys() <= self.fields.ledgers
            record.updates.clear()  # they would make the map anew
            if merged.moved and stored:
                self._ledgers.forward(work, record)
        # The store knows a hub's write to the map by the merged state in the same batch; see `races.py`.
        record.merged_changed |= bool(merged.version and (record.updates or record.removed or record.delete))
        has_turned = not (is_undecided and merged.withdrawn and merged.exists) and self._merge_withdrawal(record)
        if merged.mirrored and record.dirty.keys() >= record.links.keys():  # its link is stored in full now
            merged.mirrored, record.merged_changed = None, True
        if not equal_fields(merged.values, before) or merged.exists != existed or levels or has_turned:
            earlier = Earlier(before, () if merged.exists else self._overwritable(record, winners))
            for change in publish(record, earlier if existed else None, levels):
                change.was_withdrawn = merged.withdrawn != has_turned
                records.changes.append(change)
        elif not merged.version and merged.deleted_at > NEVER and self._has_one_way_target:
            note_unseen_row(work, record, self._routes)
        if existed and not merged.exists:
            merged.former = Former(merged.version, sorted({*before, *merged.dropped_fields} - self.fields.ledgers))
        elif merged.former and not merged.dropped_fields:
            merged.former = None
        if has_turned and merged.exists:
            records.changes.append(withdrawal(record))

    def _read_map(self, work: Work, record: Record) -> tuple[dict[str, Any], list[Call]]:
        """Return the record's map, and the noted calls by which programs have changed it."""
        stored, calls = work.entity(record.entity).map_of(record.key), list[Call]()
        if record.cause.may_have_calls or not equal_fields(stored | record.unwritten, record.merged.values):
            stored, calls = take_calls(work, record.entity, record.key, stored)
        return stored | record.unwritten, calls

    def _merge_rows(self, work: Work, record: Record, editors: list[Editor], before: dict[str, Any]) -> None:
        """Merge the edits, unless the systems' rows are different things under one key."""
        remote = take_remote_edits(work, record, self._routes)
        has_remote_edits = remote.are_found
        if self.equal_rows.holds(work, record):
            return
        judged = record.merged.conflicts.get(JUDGED)
        if remote.deleted_at > NEVER:
            self._delete(record, remote.deleted_at)
            self._lost_updates.note(work, record, editors, before, lacks_steps=False)
        if remote.newcomers:
            count_once(work, record, self._routes, remote.newcomers, self._counters)
        self.starts.review(work, record, editors, has_remote_edits=has_remote_edits)
        survivor = self.creations.review(work, record, has_remote_edits=has_remote_edits)
        if survivor is not None:
            self._keep_row(work, record, survivor, 0)
        if record.merged.open_conflict(WHOLE_RECORD):
            self._hold(work, record, editors)
        else:
            if has_remote_edits and not record.merged.exists and record.merged.deleted_at > NEVER:
                self._forget_old_shares(work, record, editors)
                restart_totals(record, editors, self._branches(work, record), self._counters)
            for deletion, shares in remote.deletions:
                keep_shares(record, editors, deletion, shares)
            self._merge_edits(record, editors)
            self.equal_rows.review(work, record, before, judged)
            self._lost_updates.note(work, record, editors, before, lacks_steps=remote.lack_steps)

    def _branches(self, work: Work, record: Record) -> dict[str, Link]:
        prefixes = work.entity(record.entity).layout.branches
        return {link.name: record.links[link.prefix] for link in self._links if link.prefix in prefixes}

    def _merge_movements(self, work: Work, record: Record) -> bool:
        """Merge a record that has only got movements, without its map and links.  Returns whether that was enough.

        What a service or another node has edited meanwhile is merged when its follower finds it.
        """
        merged, cause = record.merged, record.cause
        if record.edited != set() or record.dirty or record.first_counts or cause.counts or cause.resolved:
            return False
        if not merged.version:  # its first merge will find them
            return True
        if not merged.exists or any(mark.kind not in ("", "negative") for mark in merged.conflicts.values()):
            return False
        if not all(total.is_open(record) for total in self._totals):
            return False
        before = dict(merged.values)
        if (levels := self._ledgers.merge_movements(work, record)) is None:
            return False
        for total in self._totals:
            total.follow_movements(record, levels)
        record.has_only_moved = True
        if levels:
            changes = publish(record, Earlier(before, ()), levels)
            for change in changes if merged.withdrawn else ():
                change.was_withdrawn = True
            work.entity(record.entity).changes += changes
        return True

    def _merge_edits(self, record: Record, editors: list[Editor]) -> None:
        existed = record.merged.exists
        if record.edited is None or EXISTS in record.edited:
            self._merge_existence(record, editors)
        if record.merged.exists:
            self._merge_fields(record, editors, record.edited if existed else None)
        self.voided_edits.log(record, existed=existed)
        self._contested_deletions.review(record)

    def _hold(self, work: Work, record: Record, editors: list[Editor]) -> None:
        """While two rows claim a record, it stays as it is.  A new one starts from the older row."""
        if not record.merged.exists:
            first = self.creations.first(work, record)
            self._merge_edits(record, [editor for editor in editors if editor.link == first])

    def _keep_row(self, work: Work, record: Record, values: dict[str, Any], at: float) -> None:
        """Make the record one system's row, in place of all edits so far."""
        self.starts.lapse(record, values, "One system's row has replaced the others.")
        at = self.overrule(work, record, EXISTS, True, at)
        for name, value in values.items():
            self.overrule(work, record, name, value, at)
        record.touch(None)

    def _merge_withdrawal(self, record: Record) -> bool:
        """A row that has left its flow's filter withdraws the record, unless another still matches a `where`.

        Returns whether that has changed.
        """
        links = [(route.flow, record.links[route.link_prefix]) for route in self._filters]
        has_left = any(flow.deletes and link.outside is not None for flow, link in links)
        matches = any(flow.where and link.outside is None and link.known.get(EXISTS) for flow, link in links)
        was_withdrawn = record.merged.withdrawn
        record.merged.withdrawn = record.merged.exists and has_left and not matches
        return record.merged.withdrawn != was_withdrawn

    def _overwritable(self, record: Record, winners: dict[str, Winner]) -> set[str]:
        """The fields in which an edit by the system of the record's last event would simply have won."""
        policies = {name: self._policies.field(name).merge for name in winners}
        own = {name for name, winner in winners.items() if winner.system == record.cause.system}
        return {name for name, policy in policies.items() if policy == "lww" or (policy == "rank" and name in own)}

    def editors(self, work: Work, record: Record) -> list[Editor]:
        editors = []
        for link in self._links:
            edits = self._in_present_form(work.link(record, link.prefix).edits)
            if link.dropped:
                edits = {name: edit for name, edit in edits.items() if name not in link.dropped}
            editors.append(Editor(link.system, link.name, edits, record.links[link.prefix].marks))
        return [*editors, Editor(STORE, STORE, record.merged.store_edits)]

    def _in_present_form(self, edits: Mapping[str, Edit]) -> Mapping[str, Edit]:
        """A branch may have made an edit under another policy."""
        counters = self._counters
        unusual = [name for name, edit in edits.items() if edit.other or (name in counters and type(edit.value) is str)]
        if not unusual:
            return edits
        return {**edits, **{name: edits[name].in_form(of_counter=name in counters) for name in unusual}}

    def _forget_old_shares(self, work: Work, record: Record, editors: list[Editor]) -> None:
        """A record that a branch creates again starts from nothing, as in `edits/counters.py`."""
        layout = work.entity(record.entity).layout
        for index, route in enumerate(self._routes):
            link = record.links[route.link_prefix]
            if (
                layout.settles
                and route.link_prefix not in layout.branches
                and has_void_edits(work, record, link)
                and (shares := self._counters & link.edits.keys())
            ):
                corrections.drop_edits(link, shares)
                edits = {name: edit for name, edit in editors[index].edits.items() if name not in shares}
                editors[index] = editors[index]._replace(edits=edits)
                record.dirty[route.link_prefix] = route.rules

    def _merge_existence(self, record: Record, editors: list[Editor]) -> None:
        merged, candidates = record.merged, candidates_of(record.merged, editors, EXISTS)
        if not candidates or self._undated.asks_about_row(record, candidates):
            return
        last = candidates[-1]
        if last.value:
            if last.time <= merged.deleted_at:
                return
            merged.exists, merged.moved = True, None
        elif merged.exists or last.time > merged.deleted_at:
            self._delete(record, last.time)
        set_winner(record, EXISTS, last)

    def _delete(self, record: Record, deleted_at: float) -> None:
        merged = record.merged
        for name in list(merged.conflicts):
            self.conflicts.close(record, name, "lapsed", None, reason="The record was deleted.")
        merged.exists, merged.deleted_at = False, deleted_at
        merged.values, merged.winners, merged.conflicts, merged.decisions = {}, {}, {}, {}
        for name in merged.store_edits.keys() - {EXISTS}:
            del merged.store_edits[name]

    def _merge_fields(self, record: Record, editors: list[Editor], names: set[str] | None) -> None:
        """Merge these fields, or all."""
        merged, active = record.merged, [editor for editor in editors if editor.edits]
        if names is None:
            names = {name for editor in active for name in editor.edits} | merged.decisions.keys()
        undisputed = len(active) == 1 and merged.deleted_at == NEVER and not (merged.conflicts or merged.decisions)
        for name in names - {EXISTS} - self.fields.ledgers:
            if undisputed and name in active[0].edits and name not in self._computed:
                self._take_only_edit(record, name, active[0].system, active[0].edits[name])
            elif (candidates := candidates_of(merged, editors, name)) and (
                winner := self._decide(record, name, candidates)
            ):
                if not equal(merged.values.get(name, UNKNOWN), winner.value):
                    merged.values[name] = winner.value
                set_winner(record, name, winner)

    def _take_only_edit(self, record: Record, name: str, system: str, edit: Edit) -> None:
        merged, winner = record.merged, Winner(system, edit.time)
        record.merged_changed |= merged.winners.get(name) != winner
        merged.values[name], merged.winners[name] = edit.value, winner

    def _decide(self, record: Record, name: str, candidates: list[Candidate]) -> Candidate | None:
        """The winner, or None if the field has to wait for a person."""
        spec, conflicts = self._policies.field(name), self.conflicts
        if len(candidates) > 1 and spec.merge not in ACCUMULATING:
            candidates = self._undated.without_outdated(record, name, candidates)
        if self._undated.asks(record, name, spec, candidates):
            if name not in record.merged.values:  # the sides arrived at once: publish the earliest meanwhile
                record.merged.values[name] = candidates[0].value
                set_winner(record, name, candidates[0])
            return None
        if name in self._contradictions.fields:
            candidates = self._contradictions.without_retractions(name, candidates)
            if self._contradictions.asks(record, name, spec, candidates):
                return None
        try:
            winner = self._policies.choose(name, candidates)
            if spec.merge not in POLICIES:  # the user's function
                winner = winner._replace(value=self.fields.converters[name](plain(winner.value)))
        except Exception as error:
            conflicts.open(record, name, spec, "error", candidates, f"The policy failed: {error!r:.300}")
            return None
        contested = len(candidates) > 1 and spec.merge not in ACCUMULATING and disagree(candidates, winner)
        is_in_doubt = contested and not replaces_rivals_null(candidates)
        is_manual = spec.merge == "manual"
        if self.fields.entity.writer and spec.merge == "lww":
            is_manual = (is_in_doubt and candidates[-2].time > INITIAL) or record.merged.open_conflict(name) == "manual"
        if is_manual and self._waits_for_a_choice(record, name, candidates, winner, contested):
            return None
        if self._waits_for_a_review(record, name, winner):
            return None
        if record.merged.open_conflict(name):
            conflicts.close(record, name, "lapsed", winner.value, reason="A later edit settled it.")
        elif contested and candidates[-1].link != RESOLUTION and spec.merge != "manual":
            conflicts.log(record, name, spec, candidates, winner)
        return winner

    def _waits_for_a_choice(
        self, record: Record, name: str, candidates: list[Candidate], winner: Candidate, contested: bool
    ) -> bool:
        """Open a conflict between concurrent edits, or keep it open while they differ."""
        merged, spec = record.merged, self._policies.field(name)
        if merged.open_conflict(name) == "manual":
            since = merged.conflicts[name].since
            contested = any(
                not equal(one.value, winner.value) for one in candidates if since is None or one.time >= since
            )
        if not contested or self.conflicts.logged(record, name, candidates):  # as under an earlier policy
            return False
        if name not in merged.values:  # both arrived at once: publish the earlier meanwhile
            merged.values[name] = candidates[-2].value
            set_winner(record, name, candidates[-2])
        reason = "" if spec.merge == "manual" else SECOND_WRITER.format(self.fields.entity.writer)
        self.conflicts.open(record, name, spec, "manual", candidates, reason)
        return True

    def _waits_for_a_review(self, record: Record, name: str, winner: Candidate) -> bool:
        """Open a conflict about a change beyond `review_above`."""
        present, beyond = record.merged.values.get(name), self._limits.get(name)
        if beyond is None or winner.time <= INITIAL or name in record.cause.resolved:
            return False
        if not beyond(present, winner.value):
            return False
        published = Candidate("hub", "", record.merged.time_of(name), present, None, NEVER)
        self.conflicts.open(record, name, self._policies.field(name), "review", [published, winner])
        return True

    def _map_updates(self, record: Record, stored: dict[str, Any]) -> dict[str, Any]:
        """The merged values that the map lacks.  A field that a service has removed counts as null."""
        present = dict.fromkeys(record.merged.store_edits) | stored
        return {
            name: value
            for name, value in record.merged.values.items()
            if name not in self.fields.stored_ledgers and not equal(present.get(name, UNKNOWN), value)
        }

    def resolve(self, work: Work, record: Record, name: str, value: Any, by: str, reason: str) -> None:
        """Decide a conflict with a person's value, which is typed and sealed already.  Merge the record afterwards."""
        if name == COPIES and record.merged.open_conflict(EXISTS) == NUMBER_OF_COPIES:
            name, record.cause.time = EXISTS, work.clock.time()
            for each, chosen in self.equal_rows.take_answer(work, record, value).items():
                record.cause.time = self.overrule(work, record, each, chosen, record.cause.time)
            record.touch(None)
        elif name != WHOLE_RECORD:
            record.cause.time = self.overrule(work, record, name, value, work.clock.time())
            links = [work.link(record, route.link_prefix) for route in self._routes if route.two_way]
            for counter, total in totals_of_kept_row(links, self._counters).items() if name == EXISTS and value else ():
                self.overrule(work, record, counter, total, record.cause.time)
            if name == EXISTS and value:
                self._restore_fields(work, record)
        elif (values := self.creations.chosen(work, record, value)) is not None:
            record.cause.time = work.clock.time()
            self._keep_row(work, record, values, record.cause.time)
        else:
            self.conflicts.refuse(record, name, f"The resolution by {by} was refused: choose one of the sides.")
            return
        record.cause.system = RESOLUTION
        self.conflicts.close(record, name, "resolved", value, by=by, reason=reason)

    def _restore_fields(self, work: Work, record: Record) -> None:
        """Give a record that a person keeps against a deletion what its remaining rows have."""
        values, levels = self._contested_deletions.kept(record)
        for name, value in values.items():
            self.overrule(work, record, name, value, record.cause.time)
        for name, (level, at) in levels.items():
            self.overrule(work, record, name, level, at, is_dated=True)

    def overrule(
        self, work: Work, record: Record, name: str, value: Any, at: float, *, is_dated: bool = False
    ) -> float:
        """Give a field, or EXISTS, a person's value in place of all edits so far, whatever its policy.

        The decision is dated `at`, or just after the edits that it replaces.  Returns that time.
        `is_dated`: it is about that moment, so it replaces no later edit.
        """
        merged, spec = record.merged, self._policies.field(name)
        editors = self.editors(work, record)
        candidates = [one for one in candidates_of(merged, editors, name) if one.time <= at or not is_dated]
        at = max([at, merged.deleted_at + TICK, *(one.time + TICK for one in candidates)])
        if spec.merge == "ledger":
            self._ledgers.count(work, record, name, value, at)
        elif spec.merge in ACCUMULATING:
            proposed = self._policies.choose(name, candidates).value if candidates else None
            correct(record, name, proposed, value, at, seen=at, policy=spec.merge)
        else:
            # After a deletion no edit counts any more, so the value gets the rank of the systems that had the record.
            systems = {one.system for one in candidates} or {editor.system for editor in editors if editor.edits}
            rank = next((system for system in spec.order if system in systems), RESOLUTION)
            replaced = {editor.link: editor.edits[name].time for editor in editors if name in editor.edits}
            merged.decisions[name] = Decision(Edit(at, value, None, at), rank, replaced)
        record.merged_changed = True
        record.cause.resolved.append(name)
        record.touch([name])
        return at


def _read_fields(route: Route, names: set[str]) -> set[str]:
    """Those of the fields that a flow reads."""
    flow = route.flow
    mapped = names if not flow.map or flow.transform else names & flow.map.keys()
    return mapped - set(flow.write_only)
