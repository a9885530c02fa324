"""The changes of keys that one transaction of the hub makes in a database, until its log has shown them.

The rows cannot show whether such a transaction was committed, since a swap leaves the same keys.  So its moves are
stored before it is sent, with the number that it commits with.  `stages/outbound/numbered_moves.py` ends them.
"""

from __future__ import annotations

from collections.abc import Mapping

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import within_size
from crdtsync.hub.kit.spelling import plain_form
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

CHARACTERS_AT_ONCE, MOVES_AT_ONCE = 200_000, 1_000  # that fit into one batch of the store


class SentMoves:
    def __init__(self, store: State, system: str) -> None:
        self._store, self._rows = store, store.rows
        self._number = f"{state.DELIVERIES}{system}/moves"
        # Each of these holds the number too, so that it says nothing about a later transaction.
        self._committed, self._has_gap = self._number + "/committed", self._number + "/gap"

    @property
    def number(self) -> int:
        """The transaction's delivery number, or 0 if there is none."""
        return int(self._rows.get(self._number, 0))

    @property
    def is_committed(self) -> bool:
        return bool(self._rows.get(self._committed) == self.number)

    @property
    def has_gap(self) -> bool:
        """Whether the log may have lost the echoes.  Its later events then do not show which records they are about."""
        return bool(self._rows.get(self._has_gap) == self.number)

    def begin(self, number: int, moves: Mapping[str, Mapping[str, str]]) -> None:
        """`moves` has by `Route.places` the new key of each row, which is empty if the row is deleted."""
        self._rows.put(self._number, number)
        for places, new_keys in moves.items():
            rows = [(self._prefix(number, places) + key, codec.pack(to)) for key, to in new_keys.items()]
            for some in within_size(rows, lambda row: sum(map(len, row)), CHARACTERS_AT_ONCE, MOVES_AT_ONCE):
                self._rows.put_packed(dict(some))

    def note_committed(self, number: int) -> None:
        self._rows.put(self._committed, number)

    def note_gap(self) -> None:
        if number := self.number:
            self._rows.put(self._has_gap, number)

    def note_shown(self, work: Work, route: Route, old_key: str, key: str) -> None:
        """The places show that the hub has moved a row, or deleted it if `key` is empty."""
        if not (number := work.cached(self._number)):
            return
        prefix = self._prefix(number, route.places)
        if (to := work.get(prefix + old_key)) is not None:
            work.late[prefix + old_key] = None
            if key and plain_form(key) != plain_form(to):  # a spare key
                work.late[prefix + key] = to

    def has_unshown(self, route: Route) -> bool:
        return next(self._store.bucket.keys(self._prefix(self.number, route.places)), None) is not None

    def unshown(self, route: Route) -> dict[str, str]:
        """Return the rest of the moves, by the keys under which the places have their rows."""
        return dict(self._rows.items(self._prefix(self.number, route.places)))

    def end(self) -> None:
        self._rows.delete(self._number)
        self._rows.delete_all(list(self._store.bucket.keys(self._number + "/")))

    def _prefix(self, number: int, places: str) -> str:
        return f"{self._number}/{number}/{places}/"
