"""Ends the moves of a transaction by proof; see `records/sent_moves.py`.

The transaction was committed if it has been answered, or if a fence finds its number in the database.  Once that is
known and the log is read, the places get the moves that no echo has brought: those of one-way flows, and those that a
gap has swallowed.  None is ever sent again.

Until then nothing is planned for the database, and none of its tables is compared.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.batching import within_size
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.sent_moves import SentMoves
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.edits.key_changes import finish_unechoed_move
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.outbound.moves import KEY_CHARACTERS_AT_ONCE, KEYS_AT_ONCE
from crdtsync.hub.stages.outbound.waves import Step, in_waves


class NumberedMoves:
    """All flows into one database share it."""

    def __init__(self, pipeline: Pipeline, system: str, source: Source, routes: Sequence[Route]) -> None:
        self._pipeline, self._system, self._source, self._routes = pipeline, system, source, routes
        self._stored = SentMoves(pipeline.state, system)
        # Any other is that of a node which was cut off, and this one has gone on from the places without its moves.
        self._own = self._stored.number
        self._known_at: float | None = None  # when the outcome became known.  None if only a fence can show it
        self.is_sent = False  # the database has been asked to commit

    @property
    def are_open(self) -> bool:
        return bool(self._stored.number)

    @property
    def awaiting_fence(self) -> int:
        """The number of a transaction whose outcome only a fence can show, or 0."""
        number = self._stored.number
        return number if number != self._own or self._known_at is None else 0

    def begin(self, number: int, moves: Mapping[str, Mapping[str, str]]) -> None:
        self._own, self._known_at, self.is_sent = number, math.inf, False
        self._stored.begin(number, moves)

    def note_committed(self) -> None:
        self._stored.note_committed(self._own)
        self._pipeline.state.node.sync()  # the next delivery replaces the number in the database
        self._known_at = self._source.unread_moment()

    def give_up(self) -> None:
        """The transaction is not tried again, and has got no answer that it is committed."""
        self._known_at = None if self.is_sent else 0

    def note_found(self, numbers: Collection[int]) -> None:
        """Call it with the database's numbers, before a fence replaces them."""
        if self._own in numbers and self._own == self._stored.number:
            self._stored.note_committed(self._own)

    def note_fenced(self, number: int) -> None:
        """The transaction with this number can no longer commit."""
        with self._pipeline.lock:
            if number != self._stored.number:
                return
            if number != self._own:
                self._close()
            self._known_at = self._source.unread_moment()

    def end_if_read(self) -> bool:
        """Return whether the places show where the database's rows are."""
        if not self.are_open:
            return True
        with self._pipeline.lock:
            if self.awaiting_fence or self._known_at in (None, math.inf):
                return False
            if not self._source.has_read_until(self._known_at or 0):
                return False
            for route in self._routes:
                self._end(route, self._stored.unshown(route))
            self._close()
        return True

    def _close(self) -> None:
        """Let the other logs go on at once.  The next delivery may wait for a comparison, which needs those logs."""
        self._stored.end()
        if self._pipeline.unread_moves.is_about(self._system):
            self._pipeline.unread_moves.end()

    def _end(self, route: Route, new_keys: Mapping[str, str]) -> None:
        is_committed, clock = self._stored.is_committed, self._pipeline.clock
        steps: Iterable[Step] = chain.from_iterable(in_waves(new_keys, lambda key: clock.unique_id()))
        for some in within_size(steps, lambda step: sum(map(len, step)), KEY_CHARACTERS_AT_ONCE, KEYS_AT_ONCE // 2):
            with self._pipeline.work() as work:
                work.atomic = True
                for _, key, to in some:
                    if is_committed and (not route.two_way or _has_row(work, route, key)):
                        finish_unechoed_move(work, route, key, to)
                    Places(work, route).abandon_move(key)
                    self._stored.note_shown(work, route, key, to)


def _has_row(work: Work, route: Route, key: str) -> bool:
    """The hub may have stopped just after an echo had taken the row away from this key."""
    places = Places(work, route)
    records = work.records(route.flow.entity, places.records_at(key))
    return places.get(key).doomed or any(work.link(record, route.link_prefix).may_exist for record in records)
