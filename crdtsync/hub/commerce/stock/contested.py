"""Corrects the movements of a shop's documents that two nodes may have posted around a failover.

Each node may have read other states of an order.  When the failed node's rows arrive, the store keeps one row of the
document, but the movements of both nodes.  So the successor marks the documents that it reads meanwhile.  They are
fetched again once that node is back, and their movements are made to agree with the row.

That row lacks a line which was removed before the successor could see it.  So each node also lists the lines that it
has posted, in a row that no other node writes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from itertools import count, takewhile

from msgspec.structs import replace

from crdtsync.hub.commerce.stock.line_locations import LineLocations
from crdtsync.hub.commerce.stock.posted import Lines, Posted, PostedLine, movement_id
from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Arrival
from crdtsync.hub.records.work import Post, Work
from crdtsync.hub.spec import System
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import heartbeats

Entries = dict[str, tuple[int, float]]  # of a ledger: by id, the amount and the time


class ContestedDocuments:
    """Reviews the documents in one page of one flow's readings."""

    def __init__(self, work: Work, route: Route, system: System, locations: LineLocations) -> None:
        self._work, self._flow, self._locations = work, route.flow, locations
        self._applies = route.rules.history  # a log shows every node the same states
        self.until = heartbeats.unknown_work_until(work.state, system) if self._applies else -math.inf
        self.standbys = list(heartbeats.standbys(work.state, system)) if self._applies else []
        self._entries: dict[tuple[str, str], Entries] = {}  # by record and ledger

    def note_lines(self, row_key: str, changed_at: float, lines: Iterable[PostedLine]) -> None:
        """Add a document's lines to this node's list, as they were before their first movements."""
        if not self.standbys:
            return
        own_key = _list_key(row_key, self._work.state.node.name)
        listed = Posted.of(row).lines if (row := self._work.get(own_key)) else []
        blank = (replace(each, amount=0, time=0, revision=0, amount_before=0) for each in lines if each.was_posted)
        if added := [line for line in blank if line not in listed]:
            self._work.late[own_key] = Posted(0, False, changed_at, listed + added).row()

    def review(
        self, row_key: str, created: float, lines: Lines, arrival: Arrival, lines_of: Callable[[Posted], Lines]
    ) -> bool:
        """Call it with a document's stored lines, before their revisions are booked.  Returns whether it has posted."""
        work, flow, ref = self._work, self._flow, arrival.event.ref
        if not self._applies or ref is None or arrival.origin.baseline or row_key in work.posts:
            return False
        mark = f"{state.CONTESTED}{flow.system}/{state.digest(flow.name, ref)}"
        if created <= self.until:
            work.late[mark] = [flow.name, ref, created]
        elif arrival.event.current and work.get(mark) is not None:
            for node in (work.state.node.name, *self.standbys):
                if row := work.get(_list_key(row_key, node)):
                    lines = lines_of(Posted.of(row)) | lines
            for line in lines.values():
                self._correct(row_key, line, arrival)
        return row_key in work.posts

    def _correct(self, row_key: str, line: PostedLine, arrival: Arrival) -> None:
        work, ledger = self._work, self._locations.ledger(line.location)
        record = work.record(self._flow.entity, line.key)
        if (entries := self._entries.get((record.name, ledger))) is None:
            stored = (each for each in work.state.bucket.map(record.name).ledger(ledger).entries if "id" in each)
            entries = {each["id"]: (each["amount"], each["at"].timestamp()) for each in stored}
            self._entries[record.name, ledger] = entries
        for id, amount in _wanted_amounts(row_key, line, entries):
            if id in entries and amount != entries[id][0]:
                work.posts.setdefault(row_key, []).append(Post(record.name, ledger, id, amount, entries[id][1]))
                record.touch(())
                record.caused_by(arrival, self._flow.system)
                record.note_movement(ledger, amount - entries[id][0], entries[id][1])


def _list_key(row_key: str, node: str) -> str:
    """It is among the rows of documents, so that retention removes it."""
    return f"{row_key}/{node}"


def _wanted_amounts(row_key: str, line: PostedLine, entries: Entries) -> Iterator[tuple[str, int]]:
    """By id.  Of a line's earlier revisions only the sum is known, and nothing once one of them has been folded."""
    ids = (movement_id(row_key, line.id, revision) for revision in count())
    earlier = [next(ids) for _ in range(line.revision)]
    if earlier and all(id in entries for id in earlier):
        yield earlier[-1], line.amount_before - sum(entries[id][0] for id in earlier[:-1])
    yield next(ids), line.amount - line.amount_before
    yield from ((id, 0) for id in takewhile(entries.__contains__, ids))
