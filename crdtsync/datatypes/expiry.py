"""Expiry: a deadline for a key, or for a field of a map.

A deadline is a system row whose tail is the *scope*, the common prefix of all rows that it covers. Its payload is a
`Deadline`. Once it has passed, readers hide the scope, and a renewal that arrives later shows all of it again. Its rows
are removed by ordinary events: by the next write to the scope, or by `storage/sweeper.py` when no renewal can arrive.

The deadline of a last-write-wins register belongs to the write that it was set for. If a concurrent write wins, the
deadline is void. A deadline from release 0.5 or older belongs to the value instead, as those releases kept it.

A hub would delete an expired record in every system. So a deadline on a key of one of its entities is refused, and one
from a node that did not know the entity yet is void.

Taking a deadline away writes the deadline NEVER, so that it wins over concurrent ones. The sweeper removes that row.

A client's write to an expired scope, or its deletion, leaves a `Restart`. For that, the other nodes remove the expired
rows that the writer had not seen: see `storage/sync/leftovers.py`. A node at which the scope has not expired writes the
removed rows again instead: see `storage/sync/renewed.py`.

The removal of a register takes the timestamp right after that of the expired value, so writes to a key with a deadline
leave that one free. A writer that has not heard of the deadline can still take it, and the actor id then decides.

The steps that every operation on a key with a deadline takes are compiled, in native/expiry_rules.pxi.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, NamedTuple, cast

from msgspec import DecodeError, Struct, msgpack

from crdtsync.datatypes import lwwregister, orset, pncounter, sortedset
from crdtsync.datatypes.map import REMOVE as REMOVE_FIELD
from crdtsync.datatypes.removal import DELETE, DELETE_STEP, remove_some
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.errors import BatchTooLarge, Misuse, Overloaded
from crdtsync.kernels import (
    CELL,
    VALUES,
    ExpiryRules,
    ExpiryTxn,
    row_dead,
    row_kind,
    row_latest,
    row_payloads,
    values_set,
)
from crdtsync.kernels import scope_of as scope_of
from crdtsync.kernels import scopes_around as scopes_around
from crdtsync.rows import times, values
from crdtsync.rows.keys import Place, object_prefix, parse
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import VALUE, Txn, Verb, remove_below, remove_if_live, rows_below

NAME = "deadline"
CODE = b"E"
HEAD = b"\0E\1"  # the start of a deadline's row key, before the scope
NEVER = 2**63 - 1
RESERVED = HEAD + b"~" * 256 + b"\0"  # no key has so long a name; see `notices.py`
BOUND = "\0"  # before the node's name in a deadline that belongs to a write
RESTARTS = RESERVED + b"ms"  # the start of the row key of a `Restart`
REMOVALS = (DELETE, DELETE_STEP, REMOVE_FIELD, orset.DISCARD, sortedset.DISCARD)  # they take only what they name
SETTLED_MAX = 10_000  # the most expired rows that a write removes inline
PLAIN_BYTES_MAX = 500
_PLAIN_ROWKEY = re.compile(re.escape(HEAD) + rb"[\x01-\x7f]+\x00")
_RESTART_ROWKEY = re.compile(re.escape(RESTARTS) + rb"(\d{1,20}) (\d{1,20}) (.+\x00)", re.DOTALL)
Get = Callable[[bytes], bytes | None]  # looks up an encoded row by its key


class Deadline(Struct, array_like=True, frozen=True, order=True, gc=False):
    """The expiry time of a scope. Among concurrent deadlines, that of the newest write wins, then the latest."""

    stamp: int  # of the write that the scope's register held when the deadline was set; 0 if there was none
    at: int  # microseconds since 1970, or NEVER if a client has taken the deadline away
    node: str  # the node that set the deadline, after `BOUND` unless it ran release 0.5 or older
    checksum: int  # of that write's value; -1 if there was none

    @property
    def due(self) -> int:
        """The time from which the row can be swept."""
        return 0 if self.at == NEVER else self.at


decode_deadline = msgpack.Decoder(Deadline).decode


class Restart(NamedTuple):
    """Says that whatever expires within a scope between two times has ended, and cannot be renewed any more.

    It is stored in the key of a tombstone, so garbage collection removes it once every holder has it.
    If a write has ended the scope, `first` is the seq of the first event that removed its rows. As a time, that is
    before every deadline. The later events up to the restart's own removed the rest.
    """

    scope: bytes
    first: int  # microseconds since 1970
    last: int

    @property
    def first_removal(self) -> int:
        """That seq, or 0 if the removal must not be undone."""
        return self.first if self.first < self.last else 0

    @property
    def rowkey(self) -> bytes:
        return b"%b%d %d %b" % (RESTARTS, self.first, self.last, self.scope)


def clearing(scope: bytes) -> Restart:
    """Return the restart that ends nothing, but says that a scope was cleared or replaced after it had begun again."""
    return Restart(scope, 0, 0)


def can_be_kept(scope: bytes, rowkey: bytes, image: bytes) -> bool:
    """Return whether a row is live, and of the contents that a renewal keeps although another node has removed them."""
    if row_kind(image) == CELL and not object_prefix(rowkey).endswith(pncounter.CODE):
        return False
    return rowkey != scope + lwwregister.CODE and not row_dead(image)


def read_restart(rowkey: bytes) -> Restart | None:
    """Decode the row key of a restart, or return None if it is none."""
    found = _RESTART_ROWKEY.fullmatch(rowkey)
    return None if found is None else Restart(found[3], int(found[1]), int(found[2]))


def put_restart(txn: Txn, restart: Restart) -> None:
    """Tell the other nodes that a scope has ended."""
    put_tombstone(txn, restart.rowkey)


def restamped(image: bytes) -> int:
    """Return the `expiry` field for a register's write that gets a new timestamp: the one that its deadline names."""
    stamp, _, _, payload, original = row_latest(image)
    return 0 if payload is None else original or stamp


def _microseconds(payload: bytes) -> int:
    return times.duration_us(values.load(payload))


def _hubs_error(entity: bytes) -> Misuse:
    return Misuse(
        f"Keys that begin with '{entity.decode()}:' are the hub's records, and cannot expire: the hub would delete "
        "them in every system.",
        hint="Keep data that expires in another bucket, or under other keys. To remove a record, delete it.",
    )


def _end_scope(txn: Txn, place: Place, scope: bytes) -> None:
    """Remove an expired or empty scope that encloses a place, with its deadlines. Raises Overloaded."""
    if (first_removal := _remove_inline(txn, scope)) is None:
        txn.remove_later(scope)
        raise Overloaded(f"The key {place.name!r} has expired and is being removed.", hint="Try again.")
    RULES.end_deadlines(txn, scope, first_removal)


RULES = ExpiryRules(
    decode_deadline, _microseconds, _hubs_error, _end_scope, put_restart=put_restart, restart=Restart,
    clearing=clearing, deletion=DELETE,
    sparing=frozenset(("expire", "require", "map.require_plain", *(verb.name for verb in REMOVALS))),
)  # fmt: skip
deadline_of, is_void, time_of, is_visible = RULES.deadline_of, RULES.is_void, RULES.time_of, RULES.is_visible
put_deadline, persist, expire = RULES.put_deadline, RULES.persist, RULES.expire
settle, run = RULES.settle, RULES.run


def put_tombstone(txn: Txn, rowkey: bytes) -> tuple[int, int]:
    """Write an event without content to a reserved row, and return its dot."""
    actor, seq = txn.next_event()
    txn.put(rowkey, values_set(txn.get(rowkey), actor, seq, None))
    return actor, seq


def _remove_inline(txn: Txn, scope: bytes) -> int | None:
    """Remove the rows of an expired scope, and return `Restart.first_removal`.

    After None they are too many, and the transaction must fail.
    """
    live = list(islice((row for row in rows_below(txn, scope) if not row_dead(row[1])), SETTLED_MAX + 1))
    if len(live) > SETTLED_MAX:
        return None
    removal = ExpiryTxn(txn, writing=False)
    try:
        remove_below(cast(Txn, removal), scope)
    except BatchTooLarge:
        txn.remove_later(scope)
        raise
    return removal.first_seq if any(can_be_kept(scope, *row) for row in live) else 0


def reap(txn: Txn, scope: bytes, cursor: bytes | None = None) -> bytes | None:
    """Run one step of removing an expired scope. Returns the next step's cursor, or None when done.

    Of a deadline that is void or NEVER, only its own row is removed.
    """
    deadline = deadline_of(txn.get(HEAD + scope))
    if deadline is None or deadline.due > txn.now_us():
        return None
    is_expired = deadline.at != NEVER and not is_void(deadline, txn.get, scope)
    cursor = remove_some(cast(Txn, ExpiryTxn(txn, writing=False)), scope, cursor) if is_expired else None
    if cursor is None:
        remove_if_live(txn, HEAD + scope)
    return cursor


def value(rows: Sequence[Row], skip: int) -> dict[str, Any]:
    """Return {key and fields: deadline in seconds since 1970}, for rescue files."""
    found = ((key[len(HEAD) : -1].decode(), deadline_of(image)) for key, image in rows if not key.startswith(RESERVED))
    return {scope.replace("\0m", " / "): it.at / 1e6 if it and it.at != NEVER else None for scope, it in found}


def check(tail: bytes, payloads: list[Any]) -> None:
    """Validate a row from a peer or a file."""
    scope = parse(tail[1:] + CODE)
    if tail[0] != VALUES or not scope.name or scope.prefix != tail[1:] + CODE:
        raise ValueError("malformed deadline row")
    if any(type(payload) is not list or list(map(type, payload)) != [int, int, str, int] for payload in payloads):
        raise ValueError("malformed deadline row")
    if not all(-(2**63) <= number < 2**64 for stamp, at, _, checksum in payloads for number in (stamp, at, checksum)):
        raise ValueError("a number of a deadline is out of range")


def is_plain_row(rowkey: bytes, image: bytes) -> bool:
    """Return True only for a valid row with the deadline of a whole key. This is much quicker than the full check."""
    if image[0] != VALUES or not _PLAIN_ROWKEY.fullmatch(rowkey) or len(image) > PLAIN_BYTES_MAX:
        return False
    try:
        return all(msgpack.encode(decode_deadline(payload)) == payload for payload in row_payloads(image))
    except (DecodeError, ValueError):
        return False


EXPIRE = Verb("expire", expire, VALUE, writes=False)
TYPE = TypeInfo(NAME, CODE, (), value, value, "expiry", system=True, check=check)
