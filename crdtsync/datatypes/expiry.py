"""Expiry: a deadline for a key, or for a field of a map.

A deadline is a system row whose tail is the *scope*, the common prefix of all rows that it covers. Its payload is a
`Deadline`. Once it has passed, readers hide the scope, and its rows are removed by ordinary events: by the node's
background thread, or by the next write to the scope. So a write that a removing node had not seen survives, as with
any deletion.

The deadline of a last-write-wins register belongs to the value that it was set for. If a concurrent write of another
value wins, the deadline is void.

The removal of a register takes the timestamp right after that of the expired value, so writes to a key with a deadline
leave that one free. A writer that has not heard of the deadline can still take it, and the actor id then decides.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, NamedTuple, cast

from crdtsync.datatypes import lwwregister
from crdtsync.datatypes.removal import DELETE, DELETE_STEP, remove_some
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.errors import Overloaded
from crdtsync.kernels import VALUES, row_dead, row_latest
from crdtsync.rows import times, values
from crdtsync.rows.keys import SYSTEM, Place, parse
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import (
    VALUE,
    Txn,
    Verb,
    first_live,
    put_value,
    remove_below,
    remove_if_live,
    rows_below,
    siblings,
)

NAME = "deadline"
CODE = b"E"
HEAD = SYSTEM + CODE + bytes([VALUES])  # followed by the scope
SETTLED_MAX = 10_000  # the most expired rows that a write removes inline
Get = Callable[[bytes], bytes | None]  # looks up an encoded row by its key


class Deadline(NamedTuple):
    """The expiry time of a scope. Among concurrent deadlines, that of the newest value wins, then the latest."""

    stamp: int  # timestamp of the scope's register when the deadline was set; 0 if there was no register
    at: int  # microseconds since 1970
    node: str  # the node that set the deadline
    checksum: int  # of the register's value, which unlike its stamp survives a first join and a rescue; -1 if none


def deadline_of(image: bytes | None) -> Deadline | None:
    """Decode a deadline row. Returns None if it is absent or a tombstone."""
    found = siblings(image)
    return Deadline._make(max(found)) if found else None


def _register_in(get: Get, scope: bytes) -> tuple[int, int]:
    """Return the (timestamp, value checksum) of the LWW register in a scope."""
    image = get(scope + lwwregister.CODE)
    stamp, _, _, payload, _ = (0, 0, 0, None, 0) if image is None else row_latest(image)
    return (0, -1) if payload is None else (stamp, zlib.crc32(payload))


def is_void(deadline: Deadline, get: Get, scope: bytes) -> bool:
    """Return whether the scope's register holds a different value from the one the deadline was set for."""
    return _register_in(get, scope)[1] not in (-1, deadline.checksum)


def put_deadline(txn: Txn, scope: bytes, at: int) -> None:
    """Make a scope that holds data expire `at`, in microseconds since 1970."""
    stamp, checksum = _register_in(txn.get, scope)
    put_value(txn, HEAD + scope, values.encode([stamp, at, txn.node, checksum]))


def scope_of(place: Place) -> bytes:
    """Return the prefix of the key or field that holds `place`."""
    return place.prefix[:-1] if place.code else place.prefix


def scopes_around(rowkey: bytes) -> list[bytes]:
    """Return the prefixes of the key and fields that enclose a (partial) row key, outermost first."""
    ends = [rowkey.index(0) + 1]
    while rowkey[ends[-1] : ends[-1] + 1] == b"m" and (end := rowkey.find(0, ends[-1] + 1)) >= 0:
        ends.append(end + 1)
    return [rowkey[:end] for end in ends]


def expire(txn: Txn, place: Place, payload: bytes) -> bool:
    """Set the time to live of a key or field in seconds, or clear it with None. Returns whether the scope exists."""
    seconds, scope = values.load(payload), scope_of(place)
    at = None if seconds is None else txn.now_us() + times.duration_us(seconds)
    exists = first_live(txn, scope) is not None
    if at is None:
        remove_if_live(txn, HEAD + scope)
    elif exists:
        put_deadline(txn, scope, at)
    return exists


def run(verb: Verb, txn: Txn, place: Place, argument: Any) -> Any:
    """Run an operation on a key that has deadlines. Call `settle` first."""
    scope = scope_of(place)
    if verb.replaces:
        remove_if_live(txn, HEAD + scope)
    if verb is DELETE:
        remove_below(txn, HEAD + place.prefix)
    result = verb.run(cast(Txn, _ExpiryTxn(txn, writing=True)), place, argument)
    deadline = deadline_of(txn.get(HEAD + scope)) if place.code == lwwregister.CODE else None
    if deadline is not None and is_void(deadline, txn.get, scope):  # carry the deadline over to the new value
        put_deadline(txn, scope, deadline.at)
    return result


def settle(txn: Txn, place: Place, verb: Verb | None = None) -> None:
    """Prepare a write: remove expired scopes that enclose `place`, and deadlines that no longer apply.

    Raises Overloaded while an expired key that is too large to remove inline is still being removed.
    """
    for scope in () if verb in (DELETE, DELETE_STEP) else scopes_around(place.prefix):
        deadline = deadline_of(txn.get(HEAD + scope))
        if deadline is None:
            continue
        if is_void(deadline, txn.get, scope):
            remove_if_live(txn, HEAD + scope)
        elif deadline.at <= txn.now_us() or first_live(txn, scope) is None:
            live = (row for row in rows_below(txn, scope) if not row_dead(row[1]))
            if next(islice(live, SETTLED_MAX, None), None) is not None:
                raise Overloaded(f"The key {place.name!r} has expired and is being removed.", hint="Try again.")
            remove_below(cast(Txn, _ExpiryTxn(txn, writing=False)), scope)
            remove_below(txn, HEAD + scope)


def reap(txn: Txn, scope: bytes, cursor: bytes | None = None, final: bool = True) -> bytes | None:
    """Run one step of removing an expired scope. Returns the next step's cursor, or None when done.

    Unless `final`, the deadline is kept, to cover writes that other nodes made just before it and that are in flight.
    """
    deadline = deadline_of(txn.get(HEAD + scope))
    if deadline is None or deadline.at > txn.now_us():
        return None
    void = is_void(deadline, txn.get, scope)
    cursor = None if void else remove_some(cast(Txn, _ExpiryTxn(txn, writing=False)), scope, cursor)
    if cursor is None and final:
        remove_if_live(txn, HEAD + scope)
    return cursor


class _ExpiryTxn:
    """A transaction wrapper that timestamps registers so that expiry never beats a concurrent write.

    Suppose a session is renewed on one side of a partition and expires on the other. With the local time as its
    timestamp, the removal would be the last write. So a removal gets the timestamp right after that of the expired
    value, and writes to a key with a deadline skip that timestamp.
    """

    def __init__(self, txn: Txn, writing: bool) -> None:
        self._txn, self._writing = txn, writing

    def stamp(self, after: int) -> int:
        later = self._txn.stamp(after + self._writing)  # raises if timestamps are exhausted
        return later if self._writing else after + 1

    def __getattr__(self, name: str) -> Any:
        return getattr(self._txn, name)


def value(rows: Sequence[Row], skip: int) -> dict[str, Any]:
    """Return {key and fields: deadline in seconds since 1970}, for rescue files."""
    found = ((rowkey[len(HEAD) : -1].decode(), deadline_of(image)) for rowkey, image in rows)
    return {scope.replace("\0m", " / "): deadline and deadline.at / 1e6 for scope, deadline in found}


def check(tail: bytes, payloads: list[Any]) -> None:
    """Validate a row from a peer or a file."""
    scope = parse(tail[1:] + CODE)
    if tail[0] != VALUES or not scope.name or scope.prefix != tail[1:] + CODE:
        raise ValueError("malformed deadline row")
    if any(type(payload) is not list or list(map(type, payload)) != [int, int, str, int] for payload in payloads):
        raise ValueError("malformed deadline row")


EXPIRE = Verb("expire", expire, VALUE, writes=False)
TYPE = TypeInfo(NAME, CODE, (), value, value, "expiry", system=True, check=check)
