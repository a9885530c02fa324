"""Uploads: the system rows that make the writes of light clients count once.

A *sender* is one device of one user, as 32 bytes of digests. It numbers its writes. These multi-value rows are written
in the batch of the write that they describe, so every replica has both or neither:

    tail                                payload
    1 "r" sender                        Receipt: how far the sender's writes have been handled
    1 "f" sender number                 Refusal: why that write was refused, until the sender has learned it
    1 "t" sender number actor seq       Trace: what one node did for that write, so that a duplicate can be taken back

Numbers in a tail take 8 big-endian bytes. A payload is a byte string with the MessagePack form of its struct.
docs/design/light-clients.md has the reasons.

A trace is kept until every member has it. That of a counter or set then stays for 30 days, or for the sender's next
10,000 writes.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from typing import Annotated, Any, TypeVar

import msgspec
from msgspec import Meta, Struct

from crdtsync.datatypes import pncounter
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.kernels import VALUES, row_dead
from crdtsync.rows import keys, values
from crdtsync.rows.amounts import STEP_MAX
from crdtsync.rows.keys import SYSTEM
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import siblings

NAME = "upload"
CODE = b"U"
HEAD = SYSTEM + CODE + bytes([VALUES])
RECEIPTS, REFUSALS, TRACES = HEAD + b"r", HEAD + b"f", HEAD + b"t"
USER_BYTES, SENDER_BYTES, NUMBER_BYTES = 16, 32, 8
REQUESTS = bytes(USER_BYTES)  # in the place of the user, in a sender that stands for a request id; see node/receipts.py
RAISED_MAX = 16
S = TypeVar("S", bound=Struct)
Count = Annotated[int, Meta(ge=0, le=2**62)]


class Receipt(Struct, array_like=True):
    """What is known of a sender's writes to one bucket."""

    applied: Count = 0  # the number of the last write that was applied or refused
    claimed_ms: Count = 0  # the latest time that the sender has given a write
    dated_us: Count = 0  # the time that the last write got
    handled_ms: Count = 0  # when a node handled it
    raised_ms: list[Count] = []  # the last times that its registers got instead of their own, ascending


class RequestReceipt(Receipt, array_like=True):
    """The receipt of a request id. A reader of `Receipt` ignores the further fields."""

    digest: bytes = b""  # of the operations
    result: bytes = b""  # the encoded result of the last one, if it has one


class Refusal(Struct, array_like=True):
    """The error that refused a write."""

    name: str
    message: str
    hint: str
    handled_ms: Count


class Step(Struct, array_like=True):
    """An amount that the event `seq` added to the PN-counter whose rows start with `prefix`."""

    prefix: bytes
    amount: Annotated[int, Meta(ge=-STEP_MAX, le=STEP_MAX)]
    seq: Count


class Dot(Struct, array_like=True):
    """The event `seq` made a set element or a ledger's row live."""

    rowkey: bytes
    seq: Count


class Trace(Struct, array_like=True):
    """The effects of one application of a write, or of a correction of its duplicates."""

    handled_ms: Count
    is_correction: bool
    steps: list[Step]
    dots: list[Dot]


def sender_of(user: str, device: str) -> bytes:
    """Return the sender of a user's device. Another user with the same device id is another sender."""
    return b"".join(blake2b(name.encode(), digest_size=USER_BYTES).digest() for name in (user, device))


def number_bytes(number: int) -> bytes:
    """Return a number as it appears in a row key."""
    return number.to_bytes(NUMBER_BYTES, "big")


def sender_in(rowkey: bytes) -> bytes:
    """Return the sender of any row of this type."""
    return rowkey[len(TRACES) :][:SENDER_BYTES]


def number_in(rowkey: bytes) -> int:
    """Return the number of the write that a refusal or trace belongs to."""
    return int.from_bytes(write_in(rowkey)[-NUMBER_BYTES:], "big")


def traces_of(sender: bytes, number: int) -> bytes:
    """Return the common prefix of a write's traces."""
    return TRACES + sender + number_bytes(number)


def write_in(rowkey: bytes) -> bytes:
    """Return the prefix that a trace shares with the other traces of its write."""
    return rowkey[: len(TRACES) + SENDER_BYTES + NUMBER_BYTES]


def actor_in(rowkey: bytes) -> int:
    """Return the id of the actor whose events a trace lists."""
    return int.from_bytes(rowkey[-2 * NUMBER_BYTES : -NUMBER_BYTES], "big")


def encode(content: Struct) -> bytes:
    """Return the payload of a row."""
    return values.encode(msgspec.msgpack.encode(content))


def read(image: bytes | None, kind: type[S]) -> list[S]:
    """Return the concurrent values of a row. An absent row or a tombstone has none."""
    return [msgspec.msgpack.decode(payload, type=kind) for payload in siblings(image)]


def receipt_of(image: bytes | None) -> Receipt:
    """Return the receipt in a row. Nodes that handled a sender's writes concurrently have left one each."""
    merged = Receipt()
    for each in read(image, Receipt):
        merged = Receipt(
            applied=max(merged.applied, each.applied),
            claimed_ms=max(merged.claimed_ms, each.claimed_ms),
            dated_us=max(merged.dated_us, each.dated_us),
            handled_ms=max(merged.handled_ms, each.handled_ms),
            raised_ms=sorted({*merged.raised_ms, *each.raised_ms})[-RAISED_MAX:],
        )
    return merged


def value(rows: Sequence[Row], skip: int) -> dict[str, int]:
    """Return the number of the last handled write by sender, for rescue files."""
    receipts = (row for row in rows if row[0].startswith(RECEIPTS) and not row_dead(row[1]))
    return {sender_in(rowkey).hex(): receipt_of(image).applied for rowkey, image in receipts}


_SHAPES: dict[bytes, tuple[type[Struct], int]] = {  # the payload, and how many numbers end the row key
    RECEIPTS: (Receipt, 0),
    REFUSALS: (Refusal, 1),
    TRACES: (Trace, 3),
}


def check(tail: bytes, payloads: list[Any]) -> None:
    """Validate a row from a peer or a file."""
    kind, numbers = _SHAPES[SYSTEM + CODE + tail[:2]]
    if len(tail) != 2 + SENDER_BYTES + numbers * NUMBER_BYTES:
        raise ValueError("malformed upload row")
    for payload in payloads:
        try:
            content = msgspec.msgpack.decode(payload, type=kind)
        except msgspec.DecodeError as error:
            raise ValueError(f"malformed upload row: {error}") from None
        for step in content.steps if isinstance(content, Trace) else ():
            place = keys.place_of(step.prefix)
            if place.code != pncounter.CODE or place.prefix != step.prefix:
                raise ValueError("a step of an upload is not on a counter")
        for dot in content.dots if isinstance(content, Trace) else ():
            keys.place_of(dot.rowkey)


TYPE = TypeInfo(NAME, CODE, (), value, value, feature=NAME, system=True, check=check)
