"""Takes in the edits that were missed, and has records delivered again.  It writes to no system itself."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import cached_property
from typing import Any

from crdtsync.hub.connector import Event
from crdtsync.hub.operations.actions import deliver_again
from crdtsync.hub.operations.comparison import Mismatch
from crdtsync.hub.operations.reading import chunks
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.reverted import EARLIER_VALUES_MAX
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.store import state
from crdtsync.hub.store.links import corrections, gaps, observation, pending_writes
from crdtsync.hub.store.links.edit import EXISTS, UNKNOWN, Snapshot, Version
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs.verifications import CORRELATION

RECORDS_AT_ONCE = 250  # under the pipeline's lock


class Repairs:
    """For one pass."""

    def __init__(self, pipeline: Pipeline, side: Side, source: Source) -> None:
        self._pipeline, self._side, self._source = pipeline, side, source
        self.has_queued = False  # deliveries, whose success only another pass can show

    @cached_property
    def keys_with_dead_letters(self) -> set[str]:
        return self._keys_of_dead_letters("event", "delivery")

    @cached_property
    def keys_with_refused_events(self) -> set[str]:
        return self._keys_of_dead_letters("event")

    @cached_property
    def keys_with_open_ended_letters(self) -> set[str]:
        """Of the records whose dead letters all end with a later change in the system."""
        letters = [letter for letter in self._letters() if letter["kind"] != "report"]
        lasting = {letter["key"] for letter in letters if not (letter.get("subject") or letter.get("ignored"))}
        return {letter["key"] for letter in letters} - lasting

    def refused_writes(self) -> set[str]:
        """The keys of their records."""
        return self._keys_of_dead_letters("delivery")

    def _keys_of_dead_letters(self, *kinds: str) -> set[str]:
        return {letter["key"] for letter in self._letters() if letter["kind"] in kinds}

    def _letters(self) -> Iterator[dict[str, Any]]:
        letters = (letter for _, letter in self._pipeline.state.rows.items(state.DEAD_LETTERS))
        return (letter for letter in letters if letter["flow"] in self._side.names)

    def take(self, events: list[Event]) -> None:
        for some in chunks(events, RECORDS_AT_ONCE):
            self._source.take_verified(self._side.flow, some)

    def take_inserted(self, events: list[Event]) -> None:
        """Take rows that were certainly inserted while the log was lost, so that they can clash with others."""
        for some in chunks(events, RECORDS_AT_ONCE):
            self._source.take_verified(self._side.flow, [replace(each, type="insert") for each in some], are_new=True)

    def deliver(self, mismatches: list[Mismatch]) -> None:
        """Write the hub's values again.  A write that the system has answered, but does not show, is given up first."""
        self._rewind([each for each in mismatches if each.link.pending])
        self.queue(each.key for each in mismatches)

    def overrule(self, mismatches: list[Mismatch]) -> None:
        """Note what the system has as no edit, so that the hub's values stay and are written back."""
        pipeline, flow = self._pipeline, self._side.flow
        if self._side.route.two_way and any(each.event is None for each in mismatches):
            pipeline.state.rows.put(state.WENT_BACK + flow.name, pipeline.clock.time())  # see `recovery/reused_ids.py`
        self._rewind(mismatches)
        self.queue(each.key for each in mismatches)

    def queue(self, keys: Iterable[str]) -> None:
        """Have records delivered again, if the hub writes to the system."""
        if (writer := self._side.writer) is not None:
            for some in chunks(keys, min(writer.flow.batch_size, 1000)):
                deliver_again(self._pipeline.state, writer.flow.name, some)
                self.has_queued = True

    def assume_created(self, keys: list[str]) -> None:
        """Take unanswered creations for applied, so that they are not repeated before their absence is judged."""
        route, writer = self._side.route, self._side.writer
        assert writer is not None
        for some in chunks(keys, RECORDS_AT_ONCE):
            with self._pipeline.work() as work:
                for record in work.records(route.flow.entity, some):
                    if (link := work.link(record, route.link_prefix)).has_unanswered_creation:
                        gaps.assume_creation(link, writer.mapper.select(record.merged.values))
                        record.dirty[route.link_prefix] = route.rules

    def note_absence(self, keys: Iterable[str]) -> None:
        """Mark missing rows.  An update would bring one back before a person's answer, and a deletion hit another."""
        route = self._side.route
        for some in chunks(keys if route.two_way else (), RECORDS_AT_ONCE):
            with self._pipeline.work() as work:
                if work.entity(route.flow.entity).layout.format < 2:  # such a hub refuses a link with the mark
                    return
                for record in work.records(route.flow.entity, some):
                    if (link := work.link(record, route.link_prefix)).claims_row and not link.is_absent:
                        gaps.note_absence(link, work.clock.time())
                        record.dirty[route.link_prefix] = route.rules

    def note_reverted(self, mismatches: list[Mismatch]) -> None:
        """Note what these rows have.  A log without old values could not tell their next changes from the restore's."""
        route = self._side.route
        counters = self._pipeline.layouts[route.flow.entity].counters if route.two_way else ()
        for some in chunks(mismatches if route.exact else (), RECORDS_AT_ONCE):
            with self._pipeline.work() as work:
                for record, row in zip(work.records(route.flow.entity, [each.key for each in some]), some, strict=True):
                    link = work.link(record, route.link_prefix)
                    totals, digests = dict(link.reverted), dict(link.reverted_digests)
                    for name, value in self._latest_values(row, link).items():
                        notes, note = (totals, value) if name in counters else (digests, state.digest(value))
                        if link.present(name) in (value, UNKNOWN):
                            notes.pop(name, None)
                        else:
                            notes[name] = note
                    if link.reverted != totals or link.reverted_digests != digests:
                        gaps.note_reverted(link, totals, digests)
                        record.dirty[route.link_prefix] = route.rules

    def doubt_new_levels(self, mismatches: list[Mismatch]) -> bool:
        """Have a person asked about each stock level of a restored table that its record is not known to have had.

        It may be a count since the restore, which the hub's side of the table's question would discard.  It may also
        be older than the change log, so `recovery/doubted_counts.py` never just takes it.
        Returns whether there are any.
        """
        route, has_any = self._side.route, False
        for some in chunks(mismatches if route.exact and self._ledgers else (), RECORDS_AT_ONCE):
            earlier = self._earlier_levels
            with self._pipeline.work() as work:
                for record, row in zip(work.records(route.flow.entity, [each.key for each in some]), some, strict=True):
                    link = work.link(record, route.link_prefix)
                    values = self._latest_values(row, link) if link.known.get(EXISTS) and record.merged.exists else {}
                    for name in sorted(self._ledgers & values.keys()):
                        level, known = values[name], link.known.get(name)
                        if level in (None, known, link.present(name)) or hash((row.key, name, level)) in earlier:
                            continue
                        corrections.take_found_level(link, name, level, work.clock.time())
                        corrections.attribute_edits(link, CORRELATION)
                        record.dirty[route.link_prefix] = route.rules
                        record.touch([name])
                        has_any = True
        return has_any

    @cached_property
    def _ledgers(self) -> set[str]:
        return {name for name, policy in self._side.route.rules.policies.items() if policy == "ledger"}

    @cached_property
    def _earlier_levels(self) -> set[int]:
        """Return a hash of the key, the field and the value of each of the latest levels in the change log."""
        levels = (
            hash((change.key, name, values[name]))
            for change in self._pipeline.change_log.changes(self._side.flow.entity)
            for values in (change.old or {}, change.new or {})
            for name in self._ledgers & values.keys()
        )
        return set(deque(levels, EARLIER_VALUES_MAX))

    def _latest_values(self, row: Mismatch, link: Link) -> Snapshot:
        """Return the stored form of a row's values, without those that have been logged or written since its read."""
        assert row.event is not None
        version: Version = link.version if row.event.version is None else row.event.version
        values = self._side.route.mapper.fields.comparable(row.key, self._side.values(row.event) or {}, link.known)
        return {
            name: value
            for name, value in values.items()
            if link.versions.get(name, link.version) <= version and not link.is_written_after(name, version)
        }

    def finish_moves(self, answered_before: float, lacks_row: Callable[[str], bool]) -> None:
        """Note that rows have the keys which the hub has given them, although no echo has said so.

        A move without an answer was made if its row has left the old key.
        """
        route, before = self._side.route, Places(Work(self._pipeline.state), self._side.route)
        for some in chunks(before.all_keys(), RECORDS_AT_ONCE // 2):
            moves = {key: move for key in some if (move := before.get(key).move) and move.answered < answered_before}
            moves = {key: move for key, move in moves.items() if move.answered or lacks_row(key)}
            with self._pipeline.work() as work:
                work.atomic, places = True, Places(work, route)
                for key, move in moves.items():
                    if places.get(key).move != move:
                        continue
                    if not move.to and route.exact:
                        self._note_deletion(work, places.records_at(key))
                    places.finish_move(key, move.to)

    def _note_deletion(self, work: Work, keys: list[str]) -> None:
        """Do what the echo of the hub's deletion of a row would have done to its records' links.

        A new record with such a key inherits the link, and would be deleted if that still claimed the row.
        """
        route = self._side.route
        for record in work.records(route.flow.entity, keys):
            link = work.link(record, route.link_prefix)
            pending_writes.take_echo(link, EXISTS, True)  # that of the creation may be lost too
            observation.observe(link, route.rules, {EXISTS: False}, link.version, work.clock.time(), own=True)
            record.dirty[route.link_prefix] = route.rules

    def _rewind(self, mismatches: list[Mismatch]) -> None:
        side, route = self._side, self._side.route
        for some in chunks(mismatches, RECORDS_AT_ONCE):
            with self._pipeline.work() as work:
                records = work.records(side.flow.entity, [each.key for each in some])
                for record, (key, event, _, _, compared) in zip(records, some, strict=True):
                    link = work.link(record, route.link_prefix)
                    if (link.version, link.synced) != (compared.version, compared.synced):
                        continue  # the hub has heard from the system since
                    values = None if event is None else side.values(event)
                    if values is not None:
                        # A value that is new to the hub is left for the next pass, which takes it as an edit.
                        values = {name: value for name, value in values.items() if not link.has_never_seen(name)}
                        values = {**route.mapper.fields.seal(key, values, link.known), EXISTS: True}
                    if values and event and route.exact and event.version is not None:
                        versions: dict[str, Version] = dict.fromkeys(link.known, link.version) | link.versions
                        later = [name for name in link.known if versions[name] > event.version]
                        values |= {name: link.present(name) for name in later}  # the log has shown these since
                    observation.rewind(link, route.rules, values or {})
                    record.dirty[route.link_prefix] = route.rules
