"""The rows through which members report that keys have expired, while the data of those keys stays.

- A *notice* lists scopes whose deadlines have passed. The change feed reports them as deleted for its event.
- A *revival* names a key that was hidden and is visible again. The feed reports the key for its event.
- A *fence* is an event without content. Once it is stable, all that the holders wrote before it has arrived.

Revivals and fences are written as tombstones, so garbage collection removes them. All three have the form of deadline
rows, under a name that is too long for a key.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.datatypes.expiry import NEVER, RESERVED, put_tombstone
from crdtsync.rows import values
from crdtsync.rows.keys import NAME_MAX, name_of
from crdtsync.rows.txn import Txn, put_value, siblings

NOTICES, REVIVALS, FENCES = RESERVED + b"mn", RESERVED + b"mr", RESERVED + b"mf"  # the starts of their row keys


def put_notice(txn: Txn, number: int, at: int, scopes: Iterable[bytes], bytes_max: int) -> None:
    """List as many scopes as fit, and at least one. None of their deadlines is later than `at`.

    `number` tells the notices of one node apart. A very long scope is listed by its key.
    """
    entries: list[bytes] = []
    for scope in scopes:
        entries.append(scope if len(scope) <= 2 * NAME_MAX else name_of(scope) + b"\0")
        if (bytes_max := bytes_max - len(entries[-1]) - 1) <= 0:
            break
    rowkey = NOTICES + f"{at} {number} {txn.node}\0".encode()
    put_value(txn, rowkey, values.encode([at, NEVER, b"\0".join(entries).decode(), -1]))


def read_notice(image: bytes) -> tuple[int, list[bytes]]:
    """Return the time and the scopes of a notice. Each stands for the deadlines within it up to that time."""
    at, _, text, _ = max(siblings(image))
    return at, scopes_in(text)


def scopes_in(text: str) -> list[bytes]:
    """Split the text of a notice."""
    return [entry + b"\0" for entry in text[:-1].encode().split(b"\0\0")]


def is_author(node: str, rowkey: bytes) -> bool:
    """Return whether a node has written the notice with this row key."""
    return rowkey.endswith(f" {node}\0".encode())


def revival_key(scope: bytes) -> bytes:
    """Return the row key of the revival of the key that contains a scope."""
    return REVIVALS + name_of(scope) + b"\0"


def put_revival(txn: Txn, scope: bytes) -> None:
    """Make the feed report the key that contains a scope."""
    put_tombstone(txn, revival_key(scope))


def put_fence(txn: Txn) -> tuple[int, int]:
    """Write a fence, and return its dot."""
    return put_tombstone(txn, FENCES + b"\0")
