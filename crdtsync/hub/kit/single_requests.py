"""A delivery that goes to a database as one request, with its locks and its commit."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from crdtsync.hub.kit.messages import Write
from crdtsync.hub.kit.row_locks import RowLocks
from crdtsync.hub.spec import Flow


class Call(NamedTuple):
    """These are the arguments of one call of `CanWrite.write`."""

    flow: Flow
    writes: Sequence[Write]


class DeferredLook(NamedTuple):
    """A look at the triggers is due.  A single request checks their `version`, and any other write has to `look`."""

    version: Any
    look: Callable[[], None]


class Preamble(NamedTuple):
    """Holds SQL about the hub's own tables, which runs in this order after a request's locks and before its calls."""

    locks: Sequence[str] = ()
    conditions: Sequence[str] = ()  # the request fails unless all are true
    writes: Sequence[str] = ()

    def statements(self, requiring: Callable[[str], str]) -> list[str]:
        return [*self.locks, *map(requiring, self.conditions), *self.writes]


class SingleRequest(NamedTuple):
    """The server queues for the `awaited` rows, locks the `wanted` ones, and makes the `calls`.

    `CanTransact.lock_rows` explains the locks.
    """

    calls: Sequence[Call]
    awaited: Sequence[RowLocks] = ()
    wanted: Sequence[RowLocks] = ()
    insists: bool = False
    triggers: Any = None  # a result of `Triggers.version` that must still hold, if any
    preamble: Preamble = Preamble()  # only for a connector that `DrawsAhead`

    @property
    def resources(self) -> list[str]:
        locked = [each.flow for each in (*self.awaited, *self.wanted)]
        return list(dict.fromkeys(flow.resource for flow in (*locked, *(call.flow for call in self.calls))))
