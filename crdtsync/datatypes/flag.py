"""Enable-wins flag: an enable survives a concurrent disable."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.kernels import BY_PRESENCE, RowWrite, row_dead
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import Txn, Verb, remove_if_live

NAME = "flag"
CODE = b"f"

enable = RowWrite(BY_PRESENCE)  # creates an event even if the flag is already enabled


def disable(txn: Txn, place: Place, nothing: None) -> None:
    """Disable the flag. Creates no event if it is already disabled."""
    remove_if_live(txn, place.prefix)


def value(rows: Sequence[Row], skip: int) -> bool:
    """Return whether the flag is enabled."""
    return any(not row_dead(image) for _, image in rows)


VERBS = (
    ENABLE := Verb("flag.enable", enable, fast_path=BY_PRESENCE),
    DISABLE := Verb("flag.disable", disable, writes=False),
)
TYPE = TypeInfo(NAME, CODE, VERBS, value, value)
