"""Notes in the links what the comparison after a gap has found, where no event can say it."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import cached_property

from crdtsync.hub.connector import Event
from crdtsync.hub.operations.comparison import Mismatch
from crdtsync.hub.operations.reading import chunks
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.earlier_values import EARLIER_VALUES_MAX
from crdtsync.hub.rules.privacy.screen import Withheld
from crdtsync.hub.safety.verification.repairs import RECORDS_AT_ONCE
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.edits import cascades
from crdtsync.hub.stages.edits.removals import is_elsewhere
from crdtsync.hub.store import state
from crdtsync.hub.store.links import assumptions, corrections, gaps, observation, pending_writes
from crdtsync.hub.store.links.edit import EXISTS, UNKNOWN, Snapshot, Version
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs.verifications import CORRELATION


class LinkNotes:
    """Writes the notes of one pass over one table."""

    def __init__(self, pipeline: Pipeline, side: Side) -> None:
        self._pipeline, self._side = pipeline, side

    def assume_created(self, keys: list[str]) -> None:
        """Take unanswered creations for applied, so that they are not repeated before their absence is judged."""
        route, writer = self._side.route, self._side.writer
        for some in chunks(keys, RECORDS_AT_ONCE):
            assert writer is not None
            with self._pipeline.work() as work:
                for record in work.records(route.flow.entity, some):
                    if (link := work.link(record, route.link_prefix)).has_unanswered_creation:
                        gaps.assume_creation(link, writer.mapper.select(record.merged.values))
                        record.dirty[route.link_prefix] = route.rules

    def take_lost_echoes(self, mismatches: list[Mismatch], restored_by: float) -> None:
        """Note that these rows had got the deliveries that were answered before a restore, which took their echoes.

        A row that lacks such a delivery has then been set back like any other, and is not simply written again.
        """
        route = self._side.route
        for some in chunks((each for each in mismatches if each.differences and each.link.pending), RECORDS_AT_ONCE):
            with self._pipeline.work() as work:
                for record, row in zip(work.records(route.flow.entity, [each.key for each in some]), some, strict=True):
                    link = work.link(record, route.link_prefix)
                    if not 0 < link.synced <= restored_by:
                        continue
                    if link.pending.get(EXISTS) is False:
                        self._note_deletion(work, [row.key])
                    for name in {each.field for each in row.differences} & link.pending.keys() - {EXISTS}:
                        pending_writes.take_echo(link, name, link.pending[name])
                        record.dirty[route.link_prefix] = route.rules

    def take_back_removals(self, mismatches: list[Mismatch]) -> list[str]:
        """Note that a restore has brought back the hub's own copies of the rows that had left a subset.

        Each would otherwise pass for a new row that clashes with its record.  Only its differences are edits now,
        except in the counters, to which other sites may have added since.  Returns the keys of these rows.
        """
        route, keys = self._side.route, []
        rows = (each for each in mismatches if route.exact and isinstance(each.merged, Withheld))
        for some in chunks((each for each in rows if each.differences[0].kind == "extra"), RECORDS_AT_ONCE):
            with self._pipeline.work() as work:
                for record, row in zip(work.records(route.flow.entity, [each.key for each in some]), some, strict=True):
                    link, merged = work.link(record, route.link_prefix), record.merged
                    if not is_elsewhere(record, link):
                        continue
                    values = {
                        name: value if route.rules.policies.get(name) == "sum" else merged.values[name]
                        for name, value in self.latest_values(row, link).items()
                        if name in merged.values
                    }
                    for name, value in (values | {EXISTS: True}).items():
                        assumptions.assume_form(link, name, value, value, merged.time_of(name))
                    record.dirty[route.link_prefix] = route.rules
                    keys.append(row.key)
        return keys

    def note_reverted(self, mismatches: list[Mismatch]) -> None:
        """Note what these rows have.  A log without old values could not tell their next changes from the restore's."""
        route = self._side.route
        counters = self._pipeline.layouts[route.flow.entity].counters if route.two_way else ()
        for some in chunks(mismatches if route.exact else (), RECORDS_AT_ONCE):
            with self._pipeline.work() as work:
                for record, row in zip(work.records(route.flow.entity, [each.key for each in some]), some, strict=True):
                    link = work.link(record, route.link_prefix)
                    totals, digests = dict(link.reverted), dict(link.reverted_digests)
                    for name, value in self.latest_values(row, link).items():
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
        be older than the change log, so `doubted_counts.py` never just takes it.
        Returns whether there are any.
        """
        route, has_any = self._side.route, False
        for some in chunks(mismatches if route.exact and self._ledgers else (), RECORDS_AT_ONCE):
            earlier = self._earlier_levels
            with self._pipeline.work() as work:
                for record, row in zip(work.records(route.flow.entity, [each.key for each in some]), some, strict=True):
                    link = work.link(record, route.link_prefix)
                    values = self.latest_values(row, link) if link.known.get(EXISTS) and record.merged.exists else {}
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

    def latest_values(self, row: Mismatch, link: Link) -> Snapshot:
        """Return the stored form of a row's values, without those that have been logged or written since its read."""
        assert row.event is not None
        version: Version = link.version if row.event.version is None else row.event.version
        values = self._side.route.mapper.fields.comparable(row.key, self._side.values(row.event) or {}, link.known)
        return {
            name: value
            for name, value in values.items()
            if link.versions.get(name, link.version) <= version and not link.is_written_after(name, version)
        }

    def mark_cascades(self, key_changes: list[Event]) -> None:
        """Mark the references that have followed these keys.  Their tables' logs have shown them as ordinary edits."""
        pipeline, changed = self._pipeline, {part for event in key_changes for part in cascades.changed_parts(event)}
        for route in pipeline.routes.values() if changed else ():
            flow = route.flow
            if not (flow.system == self._side.flow.system and flow.inbound and route.two_way):
                continue
            names = {name for name, _ in cascades.references(Work(pipeline.state), flow)}
            keys = {
                change.key
                for change in (pipeline.change_log.changes(flow.entity) if names else ())
                if change.kind == "update" and any(name in (change.new or ()) for name in names)
            }
            for some in chunks(sorted(keys), RECORDS_AT_ONCE):
                with pipeline.work() as work:
                    for record in work.records(flow.entity, some):
                        link = work.link(record, route.link_prefix)
                        if marked := cascades.mark_cascades(work, route, link, changed, names):
                            record.dirty[route.link_prefix] = route.rules
                            record.touch(marked)

    def finish_moves(self, answered_before: float, lacks_row: Callable[[str], bool]) -> None:
        """Note that rows have the keys which the hub has given them, although no echo has said so.

        A move without an answer was made if its row has left the old key.  One that has shown no row, and whose row is
        not under the new key either, is given up: the application may have renamed or deleted the row before it.
        """
        route, before = self._side.route, Places(Work(self._pipeline.state), self._side.route)
        for some in chunks(before.all_keys(), RECORDS_AT_ONCE // 2):
            moves = {key: move for key in some if (move := before.get(key).move) and move.answered < answered_before}
            moves = {key: move for key, move in moves.items() if move.answered or lacks_row(key)}
            missed = {key for key, move in moves.items() if move.to and move.version is None and lacks_row(move.to)}
            with self._pipeline.work() as work:
                work.atomic, places = True, Places(work, route)
                for key, move in moves.items():
                    if places.get(key).move != move:
                        continue
                    if key in missed:
                        places.abandon_move(key)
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
