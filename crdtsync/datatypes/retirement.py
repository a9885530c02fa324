"""Retirement: a system row that lists version vector entries, so that one entry can stand for all of them.

The row is event 1 of a fresh actor, the *marker*, whose id ends the row key. It is a multi-value register that only the
marker writes. Its value is a byte string of (actor id, seq) pairs, each number in 8 big-endian bytes.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Any

from crdtsync.clocks.vector import Clock
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.kernels import VALUES, row_payloads
from crdtsync.rows import values
from crdtsync.rows.keys import SYSTEM
from crdtsync.rows.packed import Row

NAME = "retirement"
CODE = b"T"
ROWS = SYSTEM + CODE + bytes((VALUES,))  # prefix of all retirement rows
ENTRY = struct.Struct(">QQ")


def key_of(marker: int) -> bytes:
    """Return the row key of a marker's retirement."""
    return ROWS + marker.to_bytes(8, "big")


def marker_of(rowkey: bytes) -> int:
    """Return the marker's actor id."""
    return int.from_bytes(rowkey[len(ROWS) :], "big")


def encode(entries: Clock) -> bytes:
    """Return the row's payload for {actor id: seq}."""
    return values.encode(b"".join(ENTRY.pack(*entry) for entry in sorted(entries.items())))


def entries_of(image: bytes) -> Clock:
    """Return the entries that a row lists."""
    return {actor: seq for payload in row_payloads(image) for actor, seq in ENTRY.iter_unpack(values.load(payload))}


def among(rows: Iterable[Row]) -> dict[int, Clock]:
    """Return the entries of each retirement among some rows, by marker."""
    return {marker_of(key): entries_of(image) for key, image in rows if key.startswith(ROWS)}


def value(rows: Sequence[Row], skip: int) -> dict[str, int]:
    """Return the number of entries by marker."""
    return {f"{marker_of(key):016x}": len(entries_of(image)) for key, image in rows}


def check(tail: bytes, payloads: list[Any]) -> None:
    """Validate a row from a peer."""
    if len(tail) != 9 or tail[0] != VALUES or len(payloads) != 1:
        raise ValueError("a retirement is one value under an actor id")
    if type(payloads[0]) is not bytes or len(payloads[0]) % ENTRY.size:
        raise ValueError("a retirement lists pairs of actor id and seq")
    if not all(actor and 0 < seq < 2**63 for actor, seq in ENTRY.iter_unpack(payloads[0])):
        raise ValueError("a retirement lists an impossible event")


TYPE = TypeInfo(NAME, CODE, (), value, value, feature="retirement", system=True, check=check)
