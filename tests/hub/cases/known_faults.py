"""The faults that the hub is known to have.  A case that fails in one of these ways is an expected failure.

Each fault names a *witness*, a case that has to fail for as long as the entry is here.  So a fix also ends its excuse.
"""

from collections.abc import Callable
from typing import NamedTuple

from tests.hub.cases.laws import UNLOGGED

REINSERTIONS = {"reinsert", "recreate"}


class Fault(NamedTuple):
    name: str
    reason: str
    witness: str  # a setting and a pair
    covers: Callable  # gets the setting, the pair's operations and the failure


FAULTS = [
    Fault(
        "unlogged-edit",
        "An edit that loses to a deletion is not logged.",
        "unseen-12 edit/delete",
        lambda setting, pair, failure: UNLOGGED in failure.text and {"delete", "recreate"} & {*pair},
    ),
    Fault(
        "stock-take-twice",
        "A counter that both sites set, by inserting its row again, moves by both differences.",
        "unseen-12 reinsert/reinsert",
        lambda setting, pair, failure: setting.overlaps and {*pair} <= REINSERTIONS and failure.is_only("quantity"),
    ),
    Fault(
        "same-unique-value",
        "Two new rows with different keys and one unique value stay apart, as dead letters.",
        "local-unique,unseen-12 insert/insert",
        lambda setting, pair, failure: (
            setting.overlaps and setting.extra == "unique" and setting.key != "natural" and {*pair} == {"insert"}
        ),
    ),
]

INVISIBLE = []


def fault_of(setting, pair, failure):
    """Return the known fault that explains a failure, or None.  The pair is None if no row is to blame."""
    operations = pair[1:] if pair else ()
    return next((fault for fault in [*FAULTS, *INVISIBLE] if fault.covers(setting, operations, failure)), None)
