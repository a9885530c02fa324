"""The escrow accounts of a bounded counter (Balegas et al., 2015): how much of it each node may spend.

Each node name has three accounts, and each account is a set of counter cells, one per actor that wrote to it:

    tail: 3 "o" name actor      what the node added, less what it spent or reserved
          3 "t" name actor      what it was given, less what it gave away; these add up to zero
          3 "r" name actor      what it has reserved

A node's *rights* are the sum of its first two accounts. Only the node itself lowers them, and never below zero, so the
sum over all nodes is never negative either, whatever a replica has seen of the others.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from crdtsync.datatypes.gcounter import overflow
from crdtsync.errors import Insufficient, RightsElsewhere
from crdtsync.kernels import CELL, cell_add, row_cell_value, row_dead
from crdtsync.rows.keys import Place, check_name
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import Txn, rows_below

OWN, TRANSFERS, RESERVED = (bytes([CELL]) + letter for letter in (b"o", b"t", b"r"))
ACTOR_BYTES = 4


class Balances(dict[str, int]):
    """Amounts by node name. An absent name has 0. It costs a tenth of a `collections.Counter` to make."""

    def __missing__(self, name: str) -> int:
        return 0

    def total(self) -> int:
        return sum(self.values())


class Accounts:
    """The balances of one counter, by node name."""

    def __init__(self, rows: Iterable[Row], skip: int) -> None:
        self.rights, self.reserved = Balances(), Balances()
        self.live: set[bytes] = set()  # the kinds of account that have a live cell
        for rowkey, image in rows:
            if not row_dead(image):
                kind, name = rowkey[skip : skip + len(OWN)], rowkey[skip + len(OWN) : -ACTOR_BYTES].decode()
                balances = self.reserved if kind == RESERVED else self.rights
                balances[name] = balances.get(name, 0) + row_cell_value(image)
                self.live.add(kind)

    @classmethod
    def of(cls, txn: Txn, place: Place) -> Accounts:
        """Read the accounts of the counter at `place`."""
        return cls(rows_below(txn, place.prefix), len(place.prefix))

    @property
    def value(self) -> int:
        """The amount left. The sum is negative only if a deletion raced with a decrement, or a stale store was run."""
        return max(0, self.rights.total())


def book(txn: Txn, place: Place, account: bytes, name: str, amount: int) -> None:
    """Add an amount, positive or negative, to an account of a node. Raises CounterOverflow."""
    actor, seq = txn.next_event()
    rowkey = place.prefix + account + name.encode() + actor.to_bytes(ACTOR_BYTES, "big")
    try:
        image = cell_add(txn.get(rowkey), actor, seq, max(amount, 0), max(-amount, 0))
    except OverflowError:
        raise overflow(place) from None
    txn.put(rowkey, image)


def spend(txn: Txn, place: Place, amount: int) -> None:
    """Take an amount out of this node's rights. Raises Insufficient or RightsElsewhere."""
    accounts = Accounts.of(txn, place)
    left, mine = accounts.value, accounts.rights[txn.node]
    if min(left, mine) < amount:
        raise _shortage(txn.node, place, amount, left, mine).about(place.name, place.fields, amount, left)
    book(txn, place, OWN, txn.node, -amount)


def _shortage(node: str, place: Place, amount: int, left: int, mine: int) -> Insufficient:
    name = " / ".join((place.name, *place.fields))
    if left < amount:
        return Insufficient(f"The bounded counter {name!r} holds {left:,}, which is less than {amount:,}.")
    return RightsElsewhere(
        f"Node {node!r} holds the rights to {max(mine, 0):,} of the {left:,} in the bounded counter {name!r}, and "
        f"needs {amount:,}."
    )


def transfer(txn: Txn, place: Place, giver: str, receiver: str, amount: int) -> None:
    """Move rights from one node to another."""
    # If the receiver saw the transfer and the giver lost it in a power cut, both would spend the same rights.
    txn.sync_before_publishing()
    book(txn, place, TRANSFERS, giver, -amount)
    book(txn, place, TRANSFERS, receiver, amount)


def check(tail: bytes, payloads: list[Any]) -> None:
    """Validate a row from a peer or a file."""
    if not tail.startswith((OWN, TRANSFERS, RESERVED)):
        raise ValueError("malformed boundedcounter row")
    check_name(tail[len(OWN) : -ACTOR_BYTES].decode(), "A node name")
