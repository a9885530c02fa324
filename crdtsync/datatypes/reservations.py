"""Reservations of a bounded counter: an amount is taken provisionally, and later committed or released.

A reservation is a system row that only the node that made it writes. Its tail is the counter's prefix, the id,
NUL and that node's name; its payload is [amount, time in microseconds, committed]. An open reservation is released
at that time. A committed one is remembered until then, so that a commit can be repeated.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from crdtsync.datatypes import escrow
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.errors import InvalidValue, ReservationElsewhere, ReservationEnded
from crdtsync.kernels import VALUES
from crdtsync.rows import times, values
from crdtsync.rows.amounts import check_amount
from crdtsync.rows.keys import SYSTEM, Place, check_name, parse, place_of
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import Txn, arguments_of, put_value, remove_if_live, rows_below, siblings

CODE = b"V"
HEAD = SYSTEM + CODE + bytes([VALUES])
REMEMBERED_US = 3600 * 1_000_000  # how long a committed reservation is remembered


class State(NamedTuple):
    """One reservation."""

    amount: int
    until: int
    committed: bool


def state_of(image: bytes | None) -> State | None:
    """Decode a reservation row. Returns None if it is absent or a tombstone."""
    return max((State(*payload) for payload in siblings(image)), key=lambda state: state[::-1], default=None)


def check_id(id: Any) -> bytes:
    """Validate a reservation's id and return its UTF-8 bytes. Raises InvalidKey."""
    return check_name(id, "A reservation's id")


def owner_of(rowkey: bytes) -> str:
    """Return the name of the node that made a reservation."""
    return rowkey.rpartition(b"\0")[2].decode()


def _find(txn: Txn, place: Place, id: Any) -> tuple[bytes, State | None]:
    """Return a reservation's row key and state: this node's, else another node's unexpired one, else state None."""
    head = HEAD + place.prefix + check_id(id) + b"\0"
    own = head + txn.node.encode()
    if (stored := expire(txn, own)) is not None:
        return own, stored
    for rowkey, image in rows_below(txn, head):
        stored = state_of(image)
        if stored is not None and stored.until > txn.now_us() and _has_reserved(txn, place, owner_of(rowkey)):
            return rowkey, stored
    return own, None


def _has_reserved(txn: Txn, place: Place, node: str) -> bool:
    """Return whether a node has reserved since the counter was last deleted. If not, its reservations are void."""
    return node in escrow.Accounts.of(txn, place).reserved


def _check_owner(txn: Txn, rowkey: bytes, id: str) -> None:
    """Raise unless this node owns the reservation: a commit on another node could race with the owner's expiry."""
    if owner_of(rowkey) != txn.node:
        raise ReservationElsewhere(f"Reservation {id!r} was made on node {owner_of(rowkey)!r}; this is {txn.node!r}.")


def reserve(txn: Txn, place: Place, arguments: list[bytes]) -> None:
    """Reserve an amount for `ttl` seconds. Does nothing if the id is already reserved or committed."""
    id, amount, seconds = arguments_of(arguments, "id", "amount", "ttl")
    amount, until = check_amount(amount), txn.now_us() + times.duration_us(seconds)
    if not amount:
        raise InvalidValue("A reservation is for an amount of 0.", hint="Reserve 1 or more.")
    if not _has_reserved(txn, place, txn.node):
        forget(txn, place, txn.node)
    rowkey, stored = _find(txn, place, id)
    if stored is None:
        escrow.spend(txn, place, amount)
        txn.sync_before_publishing()  # or a retry after a power cut could reserve the id a second time
        escrow.book(txn, place, escrow.RESERVED, txn.node, amount)
        put_value(txn, rowkey, values.encode([amount, until, False]))
    elif stored.amount != amount:
        raise InvalidValue(f"Reservation {id!r} is for {stored.amount:,}, not {amount:,}.", hint="Use another id.")


def commit(txn: Txn, place: Place, payload: bytes) -> None:
    """Make a reservation final. Idempotent. Raises ReservationEnded or ReservationElsewhere."""
    id = values.load(payload)
    rowkey, stored = _find(txn, place, id)
    if stored is not None and stored.committed:
        return
    _check_owner(txn, rowkey, id)
    if stored is None or not _unreserve(txn, place, stored.amount):
        raise ReservationEnded(f"Node {txn.node!r} knows no open reservation {id!r} of {place.name!r}.")
    put_value(txn, rowkey, values.encode([stored.amount, max(stored.until, txn.now_us() + REMEMBERED_US), True]))


def release(txn: Txn, place: Place, payload: bytes) -> None:
    """Release a reservation, if it exists. Raises ReservationEnded or ReservationElsewhere."""
    id = values.load(payload)
    rowkey, stored = _find(txn, place, id)
    if stored is not None and stored.committed:
        raise ReservationEnded(
            f"Reservation {id!r} of {place.name!r} is committed.", hint="Increment the counter to give the amount back."
        )
    if stored is not None:
        _check_owner(txn, rowkey, id)
        _end(txn, rowkey, stored)


def release_all(txn: Txn, place: Place) -> None:
    """Release every open reservation of this node."""
    for rowkey, image in rows_below(txn, HEAD + place.prefix):
        if owner_of(rowkey) == txn.node and (stored := state_of(image)) is not None and not stored.committed:
            _end(txn, rowkey, stored)


def forget(txn: Txn, place: Place, node: str) -> None:
    """Remove the rows of a node's reservations."""
    for rowkey, _ in rows_below(txn, HEAD + place.prefix):
        if owner_of(rowkey) == node:
            remove_if_live(txn, rowkey)


def expire(txn: Txn, rowkey: bytes) -> State | None:
    """End one of this node's reservations if it has expired. Otherwise return its state."""
    stored = state_of(txn.get(rowkey))
    if stored is None or stored.until > txn.now_us():
        return stored
    _end(txn, rowkey, stored)
    return None


def _end(txn: Txn, rowkey: bytes, stored: State) -> None:
    place = place_of(rowkey[len(HEAD) :])
    if not stored.committed and _unreserve(txn, place, stored.amount):
        escrow.book(txn, place, escrow.OWN, txn.node, stored.amount)
    remove_if_live(txn, rowkey)


def _unreserve(txn: Txn, place: Place, amount: int) -> bool:
    """Subtract an amount from this node's reserved account. Returns False if a deletion already removed it."""
    if escrow.Accounts.of(txn, place).reserved[txn.node] < amount:
        return False
    # If peers saw this change and this node lost it in a power cut, the reservation would be ended twice.
    txn.sync_before_publishing()
    escrow.book(txn, place, escrow.RESERVED, txn.node, -amount)
    return True


def value(rows: Sequence[Row], skip: int) -> dict[str, Any]:
    """Return {id: amount}, for rescue files."""
    found = ((parse(rowkey[len(HEAD) :]).tail, state_of(image)) for rowkey, image in rows)
    return {tail.partition(b"\0")[0].decode(): state and state.amount for tail, state in found}


def check(tail: bytes, payloads: list[Any]) -> None:
    """Validate a row from a peer or a file."""
    id, owner = parse(tail[1:]).tail.decode().split("\0")
    if tail[0] != VALUES or not (owner and id):
        raise ValueError("malformed reservation row")
    if any(type(payload) is not list or list(map(type, payload)) != [int, int, bool] for payload in payloads):
        raise ValueError("malformed reservation row")


TYPE = TypeInfo("reservation", CODE, (), value, value, "boundedcounter", system=True, check=check)
