"""Enable-wins flag: an enable survives a concurrent disable."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.kernels import BY_PRESENCE, presence_add, row_dead
from crdtsync.rows.keys import Place
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import Txn, Verb, remove_below

NAME = "flag"
CODE = b"f"


def enable(txn: Txn, place: Place, nothing: None) -> None:
    """Enable the flag. Creates an event even if it is already enabled."""
    actor, seq = txn.next_event()
    txn.put(place.prefix, presence_add(txn.get(place.prefix), actor, seq))


def disable(txn: Txn, place: Place, nothing: None) -> None:
    """Disable the flag. Creates no event if it is already disabled."""
    remove_below(txn, place.prefix)


def value(rows: Sequence[Row], skip: int) -> bool:
    """Return whether the flag is enabled."""
    return any(not row_dead(image) for _, image in rows)


VERBS = (
    ENABLE := Verb("flag.enable", enable, fast_path=BY_PRESENCE),
    DISABLE := Verb("flag.disable", disable, writes=False),
)
TYPE = TypeInfo(NAME, CODE, VERBS, value, value)
