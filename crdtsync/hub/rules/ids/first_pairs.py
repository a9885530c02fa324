"""Lets the hub set a table up again, after its database has gone back to before the set-up.

Such a database has neither pairs nor rows that the hub has written.  With the pairs of the set-up, it is like any other
restored database, so the hub's state keeps a copy of those.  A dump that has left out the pair table looks the same,
but has the hub's rows, which would be doubled.  So a person says which it is, once for all tables.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from crdtsync.hub.connectors.numbering import pair_table_name
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.rules.ids import blocks
from crdtsync.hub.rules.ids.origins import set_up_key
from crdtsync.hub.rules.ids.pairs import Pair, Pairs
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

NAMED_MAX = 10  # tables in a question
WENT_BACK = (
    "The whole database has gone back to before the hub began to sync these tables: go on as after any restore. "
    "If they do have rows from the hub, this doubles those."
)


class FirstPairs:
    """Keeps the pairs with which one table was set up.  The first system has none."""

    def __init__(self, store: State, pairs: Pairs) -> None:
        self._rows, self._is_plain = store.rows, pairs.spelling.is_plain
        self._key = f"{set_up_key(pairs.flow)}/first"  # has the number of pages, and is written after them

    @property
    def are_known(self) -> bool:
        """Return False for a table that an earlier release, or a hub with another state, has set up."""
        return self._is_plain or self._rows.get(self._key) is not None

    def saving(self, pages: Iterable[list[Pair]]) -> Iterator[list[Pair]]:
        """Yield the pages, and store them in place of those of an attempt that has failed."""
        count = 0
        for page in pages:
            self._rows.put(f"{self._key}/{count}", blocks.packed({pair.key: pair.id for pair in page}))
            count += 1
            yield page
        if not self._is_plain:
            self._rows.put(self._key, count)

    def pages(self) -> Iterator[list[Pair]]:
        for number in range(self._rows.get(self._key, 0)):
            yield [pair for row in self._rows.get(f"{self._key}/{number}") for pair in _unpacked(row)]


def _unpacked(row: blocks.Row) -> list[Pair]:
    if row[1] > blocks.SINCE_MAX:
        return [Pair(*row)]
    block = blocks.Block.of(row)
    return [Pair(id, 0, block.key(id)) for id in block.ids()]


def _question_key(flow: Flow) -> str:
    return f"{set_up_key(flow)}/question"


def is_confirmed(store: State, flow: Flow) -> bool:
    """Return whether a person has said that the flow's table is from before its set-up."""
    conflict = store.rows.get(_question_key(flow))
    return bool(conflict and flow_conflicts.winner_of(store, conflict))


def open_question(store: State, flow: Flow) -> str:
    """Return the id of the conflict for which the flow's table waits, or ""."""
    conflict: str = store.rows.get(_question_key(flow), "")
    return conflict if conflict and store.rows.get(state.OPEN_CONFLICTS + conflict) else ""


def ask(store: State, flows: Sequence[Flow]) -> str:
    """Open one conflict about the tables of a database that have lost their pairs, and return its id."""
    names = ", ".join(flow.resource for flow in flows[:NAMED_MAX]) + (", ..." if len(flows) > NAMED_MAX else "")
    reason = (
        f"The table {pair_table_name(flows[0].system)} has lost the ids of {names}. If only that table was dropped, "
        "or left out of a dump, do not answer: put it back, and this conflict closes."
    )
    conflict = flow_conflicts.open_conflict(store, flows[0], "pairing", reason, follow=WENT_BACK)
    for flow in flows:
        store.rows.put(_question_key(flow), conflict)
    return conflict


def withdraw(store: State, flow: Flow, all_flows: Iterable[Flow]) -> None:
    """Forget the question about a table that has its pairs again, so that no answer holds for a later loss."""
    if not store.rows.get(_question_key(flow)):
        return
    store.rows.delete(_question_key(flow))
    if not any(open_question(store, other) for other in all_flows):
        for row in flow_conflicts.open_conflicts(store, "pairing"):  # two nodes that were cut off may both have asked
            if (row["sides"][0]["system"], row["sides"][0]["value"]) == (flow.system, WENT_BACK):
                flow_conflicts.lapse(store, row["id"], "The tables have their ids again.")
