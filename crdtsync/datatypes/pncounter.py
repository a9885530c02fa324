"""PN-Counter: a sum that can rise and fall, with one cell per actor for its total increments and decrements.

Each of a cell's two totals holds up to 2^63 - 1. A reset records in every live cell how much of it was observed, so
concurrent increments survive.
"""

from __future__ import annotations

from crdtsync.datatypes.gcounter import add_and_get, overflow, value
from crdtsync.datatypes.typeinfo import TypeInfo
from crdtsync.kernels import BY_STEP, RowWrite
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import STEP, Txn, Verb, remove_below

NAME = "pncounter"
CODE = b"p"

add = RowWrite(BY_STEP, overflow)  # adds a step, which is not 0, to this actor's cell


def reset(txn: Txn, place: Place, nothing: None) -> None:
    """Set the counter to 0 by recording a base in every live cell. Concurrent changes survive."""
    remove_below(txn, place.prefix)


VERBS = (
    ADD := Verb("pncounter.add", add, STEP, fast_path=BY_STEP),
    ADD_AND_GET := Verb("pncounter.add_and_get", add_and_get, STEP, returns=True),
    RESET := Verb("pncounter.reset", reset, writes=False, bulk=True),
)
TYPE = TypeInfo(NAME, CODE, VERBS, value, value)

__all__ = ["ADD", "ADD_AND_GET", "CODE", "NAME", "RESET", "TYPE", "VERBS", "add", "add_and_get", "reset", "value"]
