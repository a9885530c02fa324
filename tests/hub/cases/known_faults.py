"""The expected failures: faults that the hub is known to have, and the few cases that no design can see.

Each entry names a *witness*, a case that has to fail for as long as the entry is here.  So a fix also ends its excuse.
It also lists its `symptoms`, so that another fault in the same cases still fails.
"""

from collections.abc import Callable
from typing import NamedTuple

from tests.hub.cases.dimensions import BRANCH
from tests.hub.cases.symptoms import symptoms_of

REINSERTIONS = {"reinsert", "recreate"}
EDITS = {"edit", "note", "null", "add", "upsert", "leave"}  # the operations that change a row's values
VALUES = {"items.name", "items.note", "items.code", "items.quantity", "items.region"}  # the columns that they change
REPEATED_VALUES = {"items.code", "items.region"}  # a re-insertion gives these the values that they had at first
ROWS = {"items missing", "items surplus", "parts missing", "parts surplus"}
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


def before_restore_of_hub(setting, pair):
    """Return the operations that the hub had delivered when it was put back."""
    if not setting.incident.startswith("restored-hub"):
        return set()
    return {*pair[: {"before": 0, "between": int(not setting.overlaps), "after": 2}[setting.moment]]}


def in_lost_log(setting, pair):
    """Return the operation that only a lost log had, if the other site has not waited for it."""
    if setting.incident != "lost-log" or not setting.overlaps:
        return None
    return {"before": None, "between": pair[0], "after": pair[1]}[setting.moment]


def meets_lost_change_of_key(setting, pair, operations):
    """Return whether a lost log has a change of key, and the other site has performed one of these operations."""
    return in_lost_log(setting, pair) == "rekey" and pair[1 if setting.moment == "between" else 0] in operations


OF_TWO_SITES = [
    Fault(
        "unlogged-edit",
        "An edit that loses to a deletion is not logged.",
        "unseen-12 edit/delete",
        lambda setting, pair: {"delete", "recreate"} & {*pair},
        {3: {"unlogged edit"}},
    ),
    Fault(
        "stock-take-twice",
        "A counter that both sites set, by inserting its row again, moves by both differences.",
        "unseen-12 reinsert/reinsert",
        lambda setting, pair: setting.overlaps and {*pair} <= REINSERTIONS,
        {law: {"items.quantity"} for law in (3, 4, 5, 6)},
    ),
    Fault(
        "same-unique-value",
        "Two new rows with different keys and one unique value stay apart, as dead letters.",
        "local-unique,unseen-12 insert/insert",
        lambda setting, pair: setting.key != "keyless" and has_one_unique_value_twice(setting, pair),
        {1: {"unique letter", "items missing", "items surplus"}}
        | {law: {"items missing", "items surplus"} for law in (2, 3, 4)},
    ),
    Fault(
        "same-unique-value-without-key",
        "Without a key, two sites' new rows or versions of a row with one unique value stay apart, as dead letters.",
        "keyless-unique,childless,unseen-12 note/note",
        lambda setting, pair: setting.key == "keyless" and has_one_unique_value_twice(setting, pair),
        {1: {"unique letter", "items missing", "items surplus", "items.name", "items.note"}}
        | {2: {"items missing"}, 3: {"items missing", "unlogged edit"}, 4: {"items missing"}},
    ),
]

OF_RECOVERY = [
    Fault(
        "restored-hub-deletes-moved-row",
        "A restored hub deletes a row whose key has changed, with its children, and creates it again without them.",
        "shared-counter,seen-21,restored-hub-one-log,after rekey/edit",
        lambda setting, pair: "rekey" in before_restore_of_hub(setting, pair),
        {1: {"reference letter", "key letter"}} | {law: {"items missing", *LOST_CHILDREN} for law in (4, 5)},
    ),
    Fault(
        "restored-hub-miscounts-new-row",
        "A restored hub gives a row that was created since its backup a wrong counter.",
        "shared-counter,childless,restored-hub,after delete/upsert",
        lambda setting, pair: (
            (before_restore_of_hub(setting, pair) & {"delete", *REINSERTIONS} or {*pair} == {"insert"})
            and before_restore_of_hub(setting, pair)
        ),
        {law: {"items.quantity"} for law in (4, 5)},
    ),
    Fault(
        "restored-hub-repeats-deletion",
        "A restored hub repeats the deletion of a row that has been created again since, with its new children.",
        "shared-counter,restored-hub-one-log,after nothing/recreate",
        lambda setting, pair: before_restore_of_hub(setting, pair) & {"delete", "recreate"},
        {law: {"items missing", *LOST_CHILDREN} for law in (4, 5)},
    ),
    Fault(
        "restored-hub-keeps-letter-of-child",
        "A restored hub keeps a dead letter for a new child whose parent another site has deleted.",
        "shared-plain,cascade,unseen-12,office,restored-hub,after,three child/delete",
        lambda setting, pair: setting.overlaps and before_restore_of_hub(setting, pair) == {"child", "delete"},
        {1: {"reference letter"}},
    ),
    Fault(
        "lost-change-of-key",
        "A change of key in a lost log passes for a deletion and a creation, which undo the other site's edit.",
        "unseen-12,lost-log,between rekey/edit",
        lambda setting, pair: meets_lost_change_of_key(setting, pair, EDITS | REINSERTIONS),
        {3: {"unlogged edit"}, 4: VALUES},
    ),
    Fault(
        "lost-change-of-key-revives-row",
        "A change of key in a lost log passes for a creation, which the other site's deletion of the row misses.",
        "unseen-12,lost-log,between rekey/delete",
        lambda setting, pair: meets_lost_change_of_key(setting, pair, {"delete", "recreate"}),
        {4: {"items surplus", "items.id"}},
    ),
    Fault(
        "lost-change-of-key-loses-children",
        "A change of key in a lost log passes for a deletion, which takes the children along or is refused.",
        "unseen-12,lost-log,between rekey/child",
        lambda setting, pair: meets_lost_change_of_key(setting, pair, {"child", "rekey"}),
        {
            1: {"reference letter", "unique letter", "key letter", *ROWS},
            4: {"items surplus", "items.id", "preview of parts.item", *LOST_CHILDREN},
        },
    ),
    Fault(
        "lost-deletion-of-moved-row",
        "After a lost log, a child or its preview gets the new key of a parent that is deleted.",
        "natural-plain,set-null,unseen-12,branch,lost-log,after rekey/delete",
        lambda setting, pair: in_lost_log(setting, pair) and {*pair} == {"rekey", "delete"},
        {1: {"reference letter"}, 4: {"preview of parts.item"}},
    ),
    Fault(
        "cascade-after-lost-log",
        "Just after a lost log, a child that follows its parent's new key undoes the other site's SET NULL.",
        "local-counter,set-null,unseen-12,lost-log,before reinsert/rekey",
        lambda setting, pair: (
            setting.incident in ("lost-log", "restored-hub-one-log")
            and setting.children == "set-null"
            and setting.overlaps
            and {*pair} - REINSERTIONS == {"rekey"}
        ),
        {4: {"parts.item"}},
    ),
    Fault(
        "lost-change-beats-reinsertion",
        "A change in a lost log undoes the other site's later re-insertion of the row, without a question.",
        "natural-plain,unseen-21,lost-log,between delete/reinsert",
        lambda setting, pair: in_lost_log(setting, pair) in ("delete", *EDITS) and pair[1] in REINSERTIONS,
        {4: {"items missing", *REPEATED_VALUES}},
    ),
    Fault(
        "lost-insert-does-not-clash",
        "A row that was inserted in a lost log is merged with the other site's different row under that key.",
        "natural-plain,unseen-12,branch,lost-log,after insert/insert",
        lambda setting, pair: in_lost_log(setting, pair) and {*pair} == {"insert"} and setting.key == "natural",
        {4: {"items.name", "items.note", "items.quantity", "start question"}},
    ),
]
FAULTS = [*OF_TWO_SITES, *OF_RECOVERY]

# The reason of each is the first cell of its row in docs/limits.md.
INVISIBLE = [
    Fault(
        "unchanged-in-lost-log",
        "A row is deleted and inserted again, or a value changes and changes back, and that part of the log is lost.",
        "natural-unique,unseen-21,lost-log,after edit/reinsert",
        lambda setting, pair: in_lost_log(setting, pair) in REINSERTIONS,
        {4: {"items missing", *REPEATED_VALUES}},
    ),
]


def fault_of(setting, pair, failure):
    """Return the entry that explains a failure, or None.  No entry explains one for which no row is to blame."""
    found = (fault for fault in [*FAULTS, *INVISIBLE] if pair and fault.explains(setting, pair[1:], failure))
    return next(found, None)
