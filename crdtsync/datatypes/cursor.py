"""Cursor: the committed position of a feed consumer, a system row in the bucket that the consumer reads.

The row is a last-writer-wins register under the consumer's name. Its value is [key prefix, token, resume key].
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from crdtsync.clocks.tokens import open_token
from crdtsync.datatypes import lwwregister
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.errors import InvalidValue
from crdtsync.kernels import LATEST, row_latest
from crdtsync.rows import keys, values
from crdtsync.rows.keys import SYSTEM, Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import VALUE, Txn, Verb

NAME = "cursor"
CODE = b"C"
ROWS = SYSTEM + CODE + bytes((LATEST,))  # prefix of all cursor rows


class Cursor(NamedTuple):
    """A consumer's position."""

    prefix: str
    token: str  # changes up to here have been delivered, or are part of the snapshot in progress
    resume: bytes | None  # row key at which that snapshot resumes; b"": not started; None: no snapshot

    def encode(self) -> bytes:
        """Return the register's payload."""
        return values.encode(list(self))


def place_of(name: str) -> Place:
    """Return the place of a consumer's cursor. Raises InvalidKey."""
    text = keys.check_name(name, "A consumer name")
    return Place(text.decode(), (), CODE, ROWS + text + b"\0", ())


def name_of(rowkey: bytes) -> str:
    """Return the consumer name in a cursor's row key."""
    return rowkey[len(ROWS) : -1].decode()


def cursor_of(value: Any) -> Cursor:
    """Convert a decoded payload to a cursor. Raises ValueError or TypeError if it is malformed."""
    prefix, token, resume = value
    if type(value) is not list or type(token) is not str or not (resume is None or type(resume) is bytes):
        raise TypeError("a cursor is a list of prefix, token and resume key")
    keys.check_prefix(prefix)
    open_token(token)
    return Cursor(prefix, token, resume)


def read(image: bytes | None) -> Cursor | None:
    """Return the cursor in a row, or None if the row is absent or deleted."""
    payload = None if image is None else row_latest(image)[3]
    return None if payload is None else Cursor(*values.load(payload))


def commit(txn: Txn, place: Place, payload: bytes) -> None:
    """Store a position. Storing the same position again creates no event. Raises InvalidValue."""
    try:
        cursor_of(values.load(payload))
    except (TypeError, ValueError) as error:  # peers would refuse the row
        hint = "Commit the cursor of a Consume response, unchanged."
        raise InvalidValue(f"The argument of cursor.commit is not a cursor: {error}", hint=hint) from None
    image = txn.get(place.prefix)
    if image is None or row_latest(image)[3] != payload:
        lwwregister.write(txn, place, payload)


def renew(txn: Txn, place: Place, nothing: None) -> None:
    """Write the stored position again, so that it wins over earlier commits that have not arrived here."""
    image = txn.get(place.prefix)
    if image is not None and (payload := row_latest(image)[3]) is not None:
        lwwregister.write(txn, place, payload)


def value(rows: Sequence[Row], skip: int) -> dict[str, Any]:
    """Return all cursors by consumer name."""
    return {name_of(key): list(cursor) for key, image in rows if (cursor := read(image)) is not None}


def check(tail: bytes, payloads: list[Any]) -> None:
    """Validate a row from a peer."""
    if tail[0] != LATEST or tail[-1] != 0:
        raise ValueError("a cursor is a register under a name")
    keys.check_name(tail[1:-1].decode(), "A consumer name")
    for payload in payloads:
        cursor_of(payload)


VERBS = (
    COMMIT := Verb("cursor.commit", commit, VALUE),
    DELETE := Verb("cursor.delete", lwwregister.clear, writes=False),
)
RENEW = Verb("cursor.renew", renew)  # internal to the node
TYPE = TypeInfo(NAME, CODE, VERBS, value, value, feature="consumer", system=True, check=check)
