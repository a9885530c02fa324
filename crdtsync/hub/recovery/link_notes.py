"""Notes in the links what the comparison after a gap has found, where no event can say it."""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.hub.connector import Event
from crdtsync.hub.operations.reading import chunks
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.safety.verification.repairs import RECORDS_AT_ONCE
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.edits import cascades
from crdtsync.hub.stages.edits.key_changes import finish_unechoed_move


class LinkNotes:
    """Writes the notes of one pass over one table."""

    def __init__(self, pipeline: Pipeline, side: Side) -> None:
        self._pipeline, self._side = pipeline, side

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
                    else:
                        finish_unechoed_move(work, route, key, move.to)
