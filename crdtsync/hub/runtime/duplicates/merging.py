"""Merges a duplicate into the record that is kept, and forwards what its application does until its row is gone.

The kept record gets the duplicate's counts.  In any other field it keeps its value, unless that is empty or somebody
has since changed the duplicate's.  A value that is given up goes into the conflict log.  A row without a key
is known by its values, so it keeps them all.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.records import duplicates, flow_conflicts
from crdtsync.hub.records.duplicates import Forward, forward_key, forward_of, last_edits_key
from crdtsync.hub.records.merged import TakenEdit
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.unmerged import as_taken, new_edits
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import COPIES, STORE
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.merge.conflicts import sides_of
from crdtsync.hub.stages.merge.corrections import correct
from crdtsync.hub.stages.merge.policies import Candidate
from crdtsync.hub.stages.merge.time_stamps import is_stamp
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, INITIAL, NEVER, Edit, Time, moved, number_in, time_of
from crdtsync.hub.store.links.link import Link

CORRELATION = "duplicates"  # of the changes in the change log
STEPS_MAX = 20  # from a duplicate to a kept record that has been merged or renamed in turn


def attribute(record: Record) -> None:
    """Name the hub as the author of the record's next change."""
    record.cause.system, record.cause.correlation, record.cause.time = STORE, CORRELATION, record.clock.time()


class Merging:
    """Serves one entity in one unit of work, which has to be atomic and to have the pipeline's `atomic_lock`."""

    def __init__(self, pipeline: Pipeline, work: Work, entity: str) -> None:
        self._work, self._entity, self._merger = work, entity, pipeline.mergers[entity]
        self._fields, self._flow = self._merger.fields, pipeline.config.flows_about(entity)[0]
        self._counters = work.entity(entity).layout.counters

    def merge(self, key: str, kept_key: str, own: Mapping[str, Any], reason: str = "") -> None:
        """Merge a record whose links are all merged into another, which is created if it does not exist.

        `own` has the fields that make the two one, with the values that a new record gets in them.  With a `reason`,
        the conflict log has an entry for the merger.
        """
        work, now = self._work, self._work.clock.time()
        if earlier := forward_of(work, self._entity, key):  # the database has given the key to another row
            self.forward(earlier)
        duplicate, kept = work.records(self._entity, [key, kept_key])
        attribute(duplicate)
        attribute(kept)
        if kept.merged.exists:
            for name, value in duplicate.merged.values.items():
                if name not in own:
                    self._take_value(duplicate, kept, name, value)
        else:
            at = self._merger.overrule(work, kept, EXISTS, True, now)
            for name, value in duplicate.merged.values.items():
                self._merger.overrule(work, kept, name, self._form(kept, name, own.get(name, value)), at)
        if reason:
            sides = [_creation(kept), _creation(duplicate)]
            self._log(kept, "", sides, sides[0], f"{duplicate.name} was merged into {kept.name}, since {reason}.")
        taken = {prefix: as_taken(link.edits) for prefix, link in self._links(duplicate)}
        deleted_at = self._merger.overrule(work, duplicate, EXISTS, False, now)
        work.late[forward_key(self._entity, key)] = Forward(self._entity, key, kept_key, deleted_at, list(own), taken)
        work.late |= {last_edits_key(prefix, key): None for prefix in taken}

    def _take_value(self, duplicate: Record, kept: Record, name: str, value: Any) -> None:
        present, spec = kept.merged.values.get(name), self._fields.entity.fields.get(name)
        if name in self._counters:
            self._add(kept, name, value)
        elif name == COPIES:
            self._merger.overrule(self._work, kept, name, (present or 0) + value, INITIAL)
        elif spec is not None and spec.merge == "union":
            self._merger.overrule(self._work, kept, name, [*(present or ()), *(value or ())], INITIAL)
        elif value is not None:
            winner, created_at = duplicate.merged.winners[name], duplicate.merged.time_of(EXISTS)
            side = Candidate(winner.system, duplicate.key, winner.time, value, None, NEVER)
            self._offer(kept, name, side, is_change=winner.time > created_at)

    def _add(self, kept: Record, name: str, amount: Any) -> None:
        if amount := number_in(amount):
            correct(kept, name, 0, amount, self._work.clock.time(), seen=kept.merged.time_of(name))

    def _offer(self, kept: Record, name: str, side: Candidate, *, is_change: bool) -> None:
        """Give the kept record a value of the duplicate's if that wins, and log the one that loses."""
        merged, value = kept.merged, self._form(kept, name, side.value)
        present, winner = merged.values.get(name), merged.winners.get(name) or merged.winners.get(EXISTS)
        if same(present, value):
            return
        wins = (present is None or (is_change and side.time > merged.time_of(name))) and not merged.held(name)
        wins = wins and not self._flow.is_keyless
        if wins:  # it is dated as the edit was, so that a later one still wins against it
            self._merger.overrule(self._work, kept, name, value, side.time)
        if winner is not None and (present is not None or not wins) and not is_stamp(name, value):
            ours = Candidate(winner.system, kept.key, winner.time, present, None, NEVER)
            sides = [ours, side._replace(value=value)]
            self._log(kept, name, sides, sides[wins], "Two rows have become one.")

    def _form(self, kept: Record, name: str, value: Any) -> Any:
        """Personal data and large values are stored for one record's key."""
        return self._fields.seal(kept.key, self._fields.unseal({name: value}), kept.merged.values)[name]

    def _log(self, kept: Record, name: str, sides: list[Candidate], winner: Candidate, reason: str) -> None:
        row = flow_conflicts.new_row(self._work.state, self._flow, duplicates.KIND, reason, {})
        row |= {"flow": "", "key": kept.key, "field": name, "sides": sides_of(sides), "correlation": CORRELATION}
        outcome = {"value": winner.value, "winner": winner.system, "status": "merged", "closed": row["time"]}
        kept.rows[state.CLOSED_CONFLICTS + row["id"]] = row | outcome | {"deadline": None}

    def _links(self, record: Record) -> Iterator[tuple[str, Link]]:
        return ((prefix, self._work.link(record, prefix)) for prefix in self._work.entity(self._entity).layout.links)

    # -- afterwards

    def present_key(self, forward: Forward) -> str:
        """Return the key of the record that stands for a duplicate now."""
        key = forward.kept
        for _ in range(STEPS_MAX):
            merged, further = self._work.record(self._entity, key).merged, forward_of(self._work, self._entity, key)
            if merged.exists or not (merged.moved or further):
                break
            key = merged.moved.key if merged.moved else further.kept if further else key
        return key

    def is_reused(self, forward: Forward) -> bool:
        """Return whether a duplicate's key belongs to a new row by now, or an undo has brought the record back."""
        record = self._work.record(self._entity, forward.key)
        return record.merged.exists or any(_is_new_row(link, forward.time) for _, link in self._links(record))

    def forward(self, forward: Forward) -> bool:
        """Give the kept record the duplicate's new edits.  Return whether a system may still have its row."""
        duplicate, kept = self._work.records(self._entity, [forward.key, self.present_key(forward)])
        taken, has_row = dict(forward.taken), False
        for prefix, link in self._links(duplicate):
            is_old_row = not (duplicate.merged.exists or _is_new_row(link, forward.time))
            has_row |= is_old_row and link.claims_row
            edits = duplicates.last_edits(self._work, prefix, forward.key) or (link.edits.copy() if is_old_row else {})
            if news := new_edits(Link(edits=edits), before := taken.get(prefix, {})):
                taken[prefix] = before | as_taken(news)
                system = self._work.entity(self._entity).layout.links[prefix].system
                self._take_edits(kept, system, news, before, {EXISTS, *forward.own_fields})
        if (changed := replace(forward, kept=kept.key, taken=taken)) != forward:
            self._work.late[forward_key(self._entity, forward.key)] = changed
        return has_row

    def _take_edits(
        self, kept: Record, system: str, edits: dict[str, Edit], before: dict[str, TakenEdit], own: Collection[str]
    ) -> None:
        for name, edit in edits.items() if kept.merged.exists else ():
            attribute(kept)
            if name in self._counters:
                earlier = number_in(before[name].share) if name in before else None
                self._add(kept, name, moved(0, earlier, number_in(edit.share)))
            elif name not in own and (name not in before or edit.time > before[name].time):
                value = edit.in_form(of_counter=False).value
                self._offer(kept, name, Candidate(system, system, edit.time, value, None, NEVER), is_change=True)

    def end(self, forward: Forward) -> None:
        work = self._work
        work.late[forward_key(self._entity, forward.key)] = None
        work.late |= {last_edits_key(prefix, forward.key): None for prefix in work.entity(self._entity).layout.links}


def _creation(record: Record) -> Candidate:
    created = record.merged.winners[EXISTS]
    return Candidate(created.system, record.key, created.time, record.key, None, NEVER)


def _is_new_row(link: Link, deleted_at: Time) -> bool:
    return link.exists and time_of(link.edits.get(EXISTS)) > deleted_at
