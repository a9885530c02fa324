"""Notes in the links what the comparison after a gap has found, where no event can say it."""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.hub.connector import Event
from crdtsync.hub.operations.reading import chunks
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.proofs import key_fields
from crdtsync.hub.safety.verification.repairs import RECORDS_AT_ONCE
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.edits import cascades
from crdtsync.hub.store.links import gaps, observation, pending_writes
from crdtsync.hub.store.links.edit import EXISTS, Snapshot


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

    def has_unknown_move(self, row_at: Callable[[str], Snapshot | None]) -> bool:
        """Return whether a row that was due to move may have done so.

        That is so if the row under its new key has one of its values, which the row under its old key no longer has.
        """
        route, work = self._side.route, Work(self._pipeline.state)
        places = Places(work, route)
        for key in places.all_keys():
            if (old := places.get(key).location) and (former := row_at(old)) and (row := row_at(key)):
                link = work.link(work.record(route.flow.entity, key), route.link_prefix)
                had, has = (route.mapper.fields.comparable(key, each, link.known) for each in (former, row))
                names = has.keys() - key_fields(route)
                if any(link.has(name, has[name]) and not link.has(name, had.get(name)) for name in names):
                    return True
        return False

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
