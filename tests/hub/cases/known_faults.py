"""The expected failures: faults that the hub is known to have, and the few cases that no design can see.

Each entry names a *witness*, a case that has to fail for as long as the entry is here.  So a fix also ends its excuse.
It also lists its `symptoms`, so that another fault in the same cases still fails.
"""

from collections.abc import Callable
from typing import NamedTuple

from tests.hub.cases.dimensions import BRANCH, OFFICE
from tests.hub.cases.symptoms import symptoms_of

REINSERTIONS = {"reinsert", "recreate"}
EDITS = {"edit", "note", "null", "add", "upsert", "leave"}  # the operations that change a row's values
VALUES = {"items.name", "items.note", "items.code", "items.quantity", "items.region"}  # the columns that they change
REPEATED_VALUES = {"items.code", "items.region"}  # a re-insertion gives these the values that they had at first
LOST_CHILDREN = {"parts missing", "parts.item"}  # as by CASCADE, and by SET NULL


class Fault(NamedTuple):
    name: str
    reason: str
    witness: str  # a setting and a pair
    covers: Callable  # gets the setting and the pair's two operations
    symptoms: dict  # has for each law that it breaks all that may be wrong; see `symptoms.py`

    def explains(self, setting, operations, failure):
        expected = self.symptoms.get(failure.law, set())
        return bool(self.covers(setting, operations)) and symptoms_of(failure.text) <= expected


def has_one_unique_value_twice(setting, pair):
    """Return whether both sites end with a row of their own that has the same value in the unique column."""
    if setting.extra != "unique" or setting.key == "natural":
        return False
    if setting.overlaps:
        keep_the_value = {"note", "leave", *REINSERTIONS} if setting.key == "keyless" else set()
        return {*pair} == {"insert"} or ({*pair} <= keep_the_value and {*pair} != {"leave"})
    creations = {"upsert", *REINSERTIONS} if setting.key == "keyless" else {"upsert"} if setting.key != "shared" else ()
    return setting.second == BRANCH and pair[0] == "leave" and pair[1] in creations


def is_amid_unread_operations(setting, incident):
    return setting.incident == incident and setting.moment == "between" and setting.overlaps


def is_swapped_unread(setting):
    return setting.engine != "sqlite" and is_amid_unread_operations(setting, "swap-table")


def has_no_slot(setting):
    """Return whether the second operation is in no log, since a restored database has lost its replication slot."""
    return setting.engine == "postgres" and is_amid_unread_operations(setting, "restored-database")


def is_second_unlogged(setting):
    """A table that has taken another's place is in no publication, until the hub reads on."""
    is_unpublished = is_swapped_unread(setting) and (setting.engine, setting.second) == ("postgres", OFFICE)
    return is_unpublished or has_no_slot(setting)


def in_lost_log(setting, pair):
    """Return the operation that only a lost log had, if the other site has not waited for it."""
    if setting.incident != "lost-log" or not setting.overlaps:
        return None
    return {"before": None, "between": pair[0], "after": pair[1]}[setting.moment]


FAULTS = []

# The reason of each is the first cell of its row in docs/limits.md.
UNSEEN_REINSERTION = (
    "A row is deleted and inserted again, or a value changes and changes back, and that part of the log is lost."
)
INVISIBLE = [
    Fault(
        "unchanged-in-lost-log",
        UNSEEN_REINSERTION,
        "natural-unique,unseen-21,lost-log,after edit/reinsert",
        lambda setting, pair: (
            in_lost_log(setting, pair) in REINSERTIONS or (is_second_unlogged(setting) and pair[1] in REINSERTIONS)
        ),
        {4: {"items missing", *REPEATED_VALUES}},
    ),
    Fault(
        "recount-in-lost-log",  # it leaves the row that an update would, so nothing suggests a repeat
        UNSEEN_REINSERTION,
        "natural-counter,restrict,unseen-21,lost-log,between,three reinsert/reinsert",
        lambda setting, pair: {*pair} <= REINSERTIONS and (in_lost_log(setting, pair) or is_second_unlogged(setting)),
        {4: {"items.quantity"}},
    ),
]


def fault_of(setting, pair, failure):
    """Return the entry that explains a failure, or None.  No entry explains one for which no row is to blame."""
    found = (fault for fault in [*FAULTS, *INVISIBLE] if pair and fault.explains(setting, pair[1:], failure))
    return next(found, None)
