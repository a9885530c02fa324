"""Sends an ordinary batch as one request, so that the database holds its locks only while it works.

A batch is ordinary if no write depends on the result of another.  Any other, and one that the database refuses, is
written step by step; see `transaction.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import ExitStack

from crdtsync.hub.connector import Connector
from crdtsync.hub.kit.row_locks import Locked
from crdtsync.hub.kit.single_requests import Call, DeferredLook
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.stages.outbound.batches import Part
from crdtsync.hub.stages.outbound.ordered.locking import Locking
from crdtsync.hub.stages.outbound.ordered.tables import Tables

UNDISTURBED_ROWS_MAX = 200  # where no application is at work.  For more, the bulk statements of the steps are cheaper
UNEXPLAINED_LOCKS_MAX = 4  # then the steps show which table is locked

Awaits = Callable[[str], bool]  # says whether some writes of a flow may have to wait for other rows


class AtOnce:
    """Serves all attempts at one batch."""

    def __init__(self, parts: Mapping[str, Part], tables: Tables, awaits: Awaits, locking: Locking) -> None:
        self._parts, self._tables, self._awaits, self._locking = parts, tables, awaits, locking
        self._needs_steps, self._unexplained_locks = False, 0

    def may_try(self, connector: Connector) -> bool:
        """Return whether nothing speaks against one request, as far as that shows without the database."""
        if self._needs_steps or self._unexplained_locks >= UNEXPLAINED_LOCKS_MAX or not connector.can("write_at_once"):
            return False
        parts = [part for part in self._parts.values() if part.items]
        is_small = sum(len(part.items) for part in parts) <= UNDISTURBED_ROWS_MAX
        return (is_small or self._locking.is_felt) and all(map(_knows_its_rows, parts))

    def write(self, connector: Connector, look: DeferredLook | None) -> bool:
        """Give each item its result, or return False and change nothing.  Raises Unavailable."""
        if not self.may_try(connector) or any(map(self._awaits, self._parts)):
            return False
        try:
            self._needs_steps = not self._send(connector, look)
        except Locked as lock:
            self._unexplained_locks = 0 if lock.rows else self._unexplained_locks + 1
            raise
        return not self._needs_steps

    def _send(self, connector: Connector, look: DeferredLook | None) -> bool:
        batches, calls = self._in_order(), []
        for part, items in batches:
            if (writes := part.delivery.writes_for(items)) is None:
                return False
            calls.append(Call(part.delivery.flow, writes))
        with ExitStack() as timers:
            for part, items in batches:
                timers.enter_context(part.delivery.writer.timed(len(items)))
            request = self._locking.request(self._parts, calls)
            answers = connector.write_at_once(request._replace(triggers=look.version) if look else request)
        if answers is None:
            return False
        for part in self._parts.values():
            part.results = {}
        for (part, items), call, results in zip(batches, calls, answers, strict=True):
            part.delivery.route.mapper.note_results(call.writes, results)
            part.results.update(zip([item.write.key for item in items], results, strict=True))
        return True

    def _in_order(self) -> list[tuple[Part, list[Item]]]:
        """Parents are written before their children, and deleted after them."""
        tables, first, last = self._tables, [], []
        for flow in sorted((flow for flow, part in self._parts.items() if part.items), key=tables.place.__getitem__):
            part = self._parts[flow]
            deleted = [item for item in part.items if item.write.deleted]
            others = [item for item in part.items if not item.write.deleted]
            if tables[flow].referenced:
                first.append((part, tables.parents_first(flow, others)))
                last.append((part, deleted))
            else:
                first.append((part, deleted + others))
        return [(part, some) for part, items in (*first, *reversed(last)) for some in part.delivery.calls(items)]


def _knows_its_rows(part: Part) -> bool:
    """Return whether the writes say reliably which rows exist, and none of them has been refused before."""
    delivery = part.delivery
    if part.repeated and any(item.write.key in part.repeated for item in part.items):
        return False
    if delivery.route.two_way:
        return delivery.first_copy.has_ever_ended or not any(item.write.is_new for item in part.items)
    return delivery.first_copy.has_ever_ended and delivery.flow.creates and delivery.flow.deletes
