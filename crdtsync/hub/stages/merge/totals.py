"""Merges a stock that has locations.  Each of those is a ledger of its own, and the stock's field is their total."""

from __future__ import annotations

from typing import Any

from crdtsync.errors import BatchTooLarge
from crdtsync.hub.records.ledger_reads import LONG_AGO, NOBODY, is_counted, level_of
from crdtsync.hub.records.merged import Winner
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.merge.candidates import Editor, candidates_of
from crdtsync.hub.stages.merge.ledgers import Ledgers, LevelChange, add_entries, post_count
from crdtsync.hub.store.links.edit import INITIAL, NEVER


class Total:
    """One field of an entity.  `parts` are the fields of its locations."""

    def __init__(self, name: str, parts: list[str], ledgers: Ledgers) -> None:
        self._name, self._parts, self._first, self._ledgers = name, parts, parts[0], ledgers

    def merge(self, work: Work, record: Record, editors: list[Editor], stored: dict[str, Any]) -> list[LevelChange]:
        """`stored` is the record's map, which is kept up to date.  Returns what has changed the locations' levels."""
        merged, name = record.merged, self._name
        if name in stored and (self._first not in merged.values or stored[name] != merged.values.get(name)):
            self._adopt_ledger(work, record, stored)
        self._recognise_old_count(record, editors)
        changes = self._ledgers.merge(work, record, self._parts, editors, stored)
        if not any(part in merged.winners for part in self._parts):
            opened = self._ledgers.open_total(work, record, name, stored.get(name))
            if opened is None:
                return changes
            stored[opened] = level_of(work, record, opened)
            self._ledgers.merge(work, record, [opened], editors, stored)
        for part in self._parts:
            if part not in merged.winners:
                post_count(work, record, part, 0, LONG_AGO)
                merged.winners[part], merged.values[part] = Winner(NOBODY, NEVER), level_of(work, record, part)
        self._publish(record, changes)
        return changes

    def is_open(self, record: Record) -> bool:
        """Whether all its locations have a level."""
        return all(part in record.merged.winners and part in record.merged.values for part in self._parts)

    def follow_movements(self, record: Record, changes: list[LevelChange]) -> None:
        """After `Ledgers.merge_movements`."""
        if own := [each for each in changes if each.movement.field in self._parts]:
            self._publish(record, own)
            record.updates[self._name] = record.merged.values[self._name]

    def _publish(self, record: Record, changes: list[LevelChange]) -> None:
        self._ledgers.publish(record, self._name, sum(record.merged.values[part] for part in self._parts))
        self._note_source(record, changes)

    def _note_source(self, record: Record, changes: list[LevelChange]) -> None:
        """The total is from the system that last changed it, and has the time of the latest count."""
        winners = record.merged.winners
        latest = max((winners[part] for part in self._parts), key=lambda winner: winner.time)
        earlier = winners.get(self._name, latest).system or STORE
        winners[self._name] = Winner(changes[-1].source.system if changes else earlier, latest.time)

    # -- a ledger that gets locations

    def _adopt_ledger(self, work: Work, record: Record, stored: dict[str, Any]) -> None:
        """Move the ledger that the field was to the first location.  So too what an offline till has posted to it."""
        merged, target = record.merged, work.state.bucket.map(record.name)
        old, new = target.ledger(self._name), target.ledger(self._first)
        if not old.exists:
            return
        moved = None
        while (entries := old.entries) != moved:  # a service may still be posting
            present = {entry.get("id") for entry in new.entries} - {None}  # these may have been revised there
            add_entries(new, [entry for entry in entries if entry.get("id") not in present])
            moved = entries
        level = stored.pop(self._name)
        try:
            with work.state.bucket.batch():  # so that readers never miss the field
                target.remove(self._name)
                target[self._name] = level
        except BatchTooLarge:  # the store removes it in steps, and the first location has all that a crash would leave
            target.remove(self._name)
            target[self._name] = level
        stored[self._name] = level
        stored[self._first] = new.value
        if self._name in merged.winners and self._first not in merged.winners:
            # Undated, so that the location's first own count replaces it, even one that a backfill finds.
            merged.winners[self._first] = Winner(merged.winners[self._name].system, NEVER)

    def _recognise_old_count(self, record: Record, editors: list[Editor]) -> None:
        """A column that has counted the ledger and now counts its first location shows no new count at first."""
        merged = record.merged
        if merged.time_of(self._first) != NEVER or not is_counted(record, self._first):
            return
        earlier = [link.edits[self._name] for link in record.links.values() if self._name in link.edits]
        for count in candidates_of(merged, editors, self._first)[-1:]:
            if count.time == INITIAL and any(edit.value == count.value for edit in earlier):
                merged.winners[self._first], record.merged_changed = Winner(count.system, INITIAL), True
