"""The main hub's side of an outlet: follows one entity in one partition, wherever that runs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.derived.outlet import Answer, Question
from crdtsync.hub.derived.sources import LogLost, Position
from crdtsync.hub.partitions.exchange import Exchange
from crdtsync.hub.partitions.remote import Outlet


class PartitionUnavailable(Unavailable):
    """Its message continues "It waits for"."""


class Feed:
    """It takes its place in the log with its first answer.  A call that fails can be repeated."""

    def __init__(self, exchange: Exchange, derived: str, entity: str, partition: int, columns: Iterable[str]) -> None:
        self._exchange, self._derived, self._partition = exchange, derived, partition
        self.entity, self._columns = entity, list(columns)
        self._position: Position | None = None
        self._outlet: Outlet | None = None

    def read(self, after: str | None = None, ages: dict[str, float] | None = None) -> Answer:
        """The next changes; see `Question`.  Raises PartitionUnavailable and LogLost."""
        try:
            found = self._ask(list(Question(self.entity, self._columns, ages or {}, self._position, after)))
        except Unavailable as error:
            raise PartitionUnavailable(f"partition {self._partition} of {self.entity}. {error}") from None
        if found is None:
            raise LogLost
        answer = Answer(*found)
        self._position = answer.position
        return answer

    def _ask(self, question: list[Any]) -> list[Any] | None:
        if self._outlet is not None:
            try:
                return self._outlet.read(question)
            except Unavailable:
                self._outlet = None
                raise
        self._outlet, found = self._exchange.find_outlet(self._partition, self._derived, question)
        return found
