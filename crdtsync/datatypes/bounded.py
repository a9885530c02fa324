"""Bounded counter: a sum that never goes below zero, on any node and under any partition.

A node spends only the rights that it holds (escrow.py), asks the others for more (rights.py), and can take an amount
provisionally (reservations.py).
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.datatypes import escrow, reservations, rights
from crdtsync.datatypes.escrow import Accounts
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.errors import InvalidValue
from crdtsync.rows import values
from crdtsync.rows.amounts import check_amount
from crdtsync.rows.keys import Place, check_name
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import ARGUMENTS, GROWTH, VALUE, Txn, Verb

NAME = "boundedcounter"
CODE = b"B"


def increment(txn: Txn, place: Place, amount: int) -> None:
    """Add to the counter. This node receives the rights to the amount."""
    rights.register(txn, place)
    escrow.book(txn, place, escrow.OWN, txn.node, amount)


def reclaim(txn: Txn, place: Place, payload: bytes) -> int:
    """Take over the rights and open reservations of a permanently removed node, and return their total.

    The caller must ensure that the node is not a member.
    """
    name = values.load(payload)
    check_name(name, "A node name")
    accounts = Accounts.of(txn, place)
    reserved = max(0, accounts.reserved[name])
    if reserved:
        escrow.book(txn, place, escrow.RESERVED, name, -reserved)
        escrow.book(txn, place, escrow.OWN, name, reserved)
    amount = accounts.rights[name] + reserved
    if amount:
        escrow.transfer(txn, place, name, txn.node, amount)
    reservations.forget(txn, place, name)
    return amount


def load(txn: Txn, place: Place, payload: bytes) -> None:
    """Add the amounts that the "dump" view returned."""
    entries = values.load(payload)
    if type(entries) is not list:
        raise InvalidValue("A bounded counter's state is a list of amounts.", hint="")
    for entry in entries:
        increment(txn, place, check_amount(entry))


def value(rows: Sequence[Row], skip: int) -> int:
    """Return the amount left to spend on all nodes together, excluding open reservations."""
    return Accounts(rows, skip).value


VERBS = (
    INCREMENT := Verb("boundedcounter.increment", increment, GROWTH),
    DECREMENT := Verb("boundedcounter.decrement", escrow.spend, GROWTH, durable=True),
    RESERVE := Verb("boundedcounter.reserve", reservations.reserve, ARGUMENTS, durable=True),
    COMMIT := Verb("boundedcounter.commit", reservations.commit, VALUE, writes=False, durable=True),
    RELEASE := Verb("boundedcounter.release", reservations.release, VALUE, writes=False, durable=True),
    RECLAIM := Verb("boundedcounter.reclaim", reclaim, VALUE, writes=False, durable=True, returns=True),
    LOAD := Verb("boundedcounter.load", load, VALUE),
)
VIEWS = {
    "rights": lambda rows, skip: {name: held for name, held in sorted(Accounts(rows, skip).rights.items()) if held},
    "reserved": lambda rows, skip: max(0, Accounts(rows, skip).reserved.total()),
    "dump": lambda rows, skip: [value(rows, skip)],
}
TYPE = TypeInfo(NAME, CODE, VERBS, value, value, NAME, views=VIEWS, load=LOAD, check=escrow.check)
