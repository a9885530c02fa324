"""The receipts of imports: system rows that say how many of a file's amounts have been added to their counters.

A receipt is stored as that of a sender of `uploads`, so members of every release replicate it. Its operations take the
key or field of the file's first counter as their place. So a user who may import the file may use its receipt,
and nobody else. files/dump/receipts.py has the importer's side.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Annotated, Any

import msgspec

from crdtsync.datatypes import expiry, uploads
from crdtsync.errors import InvalidValue
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import ARGUMENTS, Txn, Verb, arguments_of, put_value

IMPORTS = b"\1" * uploads.USER_BYTES  # in the place of a sender's user
NEVER_SWEPT_MS = 2**62
Digest = Annotated[bytes, msgspec.Meta(max_length=32)]
State = tuple[uploads.Count, Digest, bool]  # how many amounts, their digest, and whether the file has ended


class ImportReceipt(uploads.Receipt, array_like=True):
    """A reader of `Receipt` ignores the further field."""

    state: State = (0, b"", False)


def _rowkey(place: Place, id: bytes) -> bytes:
    return uploads.RECEIPTS + IMPORTS + blake2b(place.prefix + id, digest_size=uploads.USER_BYTES).digest()


def _state(txn: Txn, rowkey: bytes) -> State:
    return max(each.state for each in (ImportReceipt(), *uploads.read(txn.get(rowkey), ImportReceipt)))


def find(txn: Txn, place: Place, ids: list[bytes]) -> list[Any] | None:
    """Return [id, state, whether `place` exists] for the last of these receipts that has amounts, or None."""
    for id in reversed(ids):
        if (state := _state(txn, _rowkey(place, id)))[0]:
            return [values.load(id), list(state), expiry.is_visible(txn, place.prefix)]
    return None


def replace(txn: Txn, place: Place, arguments: list[bytes]) -> None:
    """Replace a receipt's state. Raises InvalidValue, or KeyError if its amounts are not the expected ones."""
    try:
        expected, new = msgspec.convert(arguments_of(arguments, "id", "expected", "new")[1:], tuple[State, State])
    except msgspec.ValidationError as error:
        raise InvalidValue(f"The arguments are not the states of a receipt: {error}", hint="") from None
    rowkey = _rowkey(place, arguments[0])
    if _state(txn, rowkey)[:2] != expected[:2]:
        raise KeyError(place.name)
    put_value(txn, rowkey, uploads.encode(ImportReceipt(handled_ms=NEVER_SWEPT_MS, state=new)))


VERBS = (
    FIND := Verb("import.find", find, ARGUMENTS, writes=False, bulk=True, returns=True),
    REPLACE := Verb("import.replace", replace, ARGUMENTS, writes=False),
)
