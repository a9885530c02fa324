"""The expected failures: faults that the hub is known to have, and the few cases that no design can see.

Each entry names a *witness*, a case that has to fail for as long as the entry is here.  So a fix also ends its excuse.
"""

from collections.abc import Callable
from typing import NamedTuple

from tests.hub.cases.dimensions import BRANCH
from tests.hub.cases.laws import UNLOGGED

REINSERTIONS = {"reinsert", "recreate"}


class Fault(NamedTuple):
    name: str
    reason: str
    witness: str  # a setting and a pair
    covers: Callable  # gets the setting, the pair's two operations and the failure


def has_one_unique_value_twice(setting, pair, failure):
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


OF_TWO_SITES = [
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
        has_one_unique_value_twice,
    ),
]

OF_RECOVERY = [
    Fault(
        "restored-hub-deletes-moved-row",
        "A restored hub deletes a row whose key has changed, with its children, and creates it again without them.",
        "shared-counter,seen-21,restored-hub-one-log,after rekey/edit",
        lambda setting, pair, failure: "rekey" in before_restore_of_hub(setting, pair),
    ),
    Fault(
        "restored-hub-miscounts-new-row",
        "A restored hub gives a row that was created since its backup a wrong counter.",
        "shared-counter,childless,restored-hub,after delete/upsert",
        lambda setting, pair, failure: (
            failure.is_only("quantity")
            and (before_restore_of_hub(setting, pair) & {"delete", *REINSERTIONS} or {*pair} == {"insert"})
            and before_restore_of_hub(setting, pair)
        ),
    ),
    Fault(
        "restored-hub-repeats-deletion",
        "A restored hub repeats the deletion of a row that has been created again since, and loses its new values.",
        "shared-counter,restored-hub-one-log,after nothing/recreate",
        lambda setting, pair, failure: (
            before_restore_of_hub(setting, pair) & {"delete", "recreate"}
            and ("is missing" in failure.text or (failure.law == 5 and "recreate" in pair))
        ),
    ),
    Fault(
        "lost-change-of-key",
        "A change of key in a lost log passes for a deletion and a creation, which undo what the other site has done.",
        "unseen-12,lost-log,between rekey/edit",
        lambda setting, pair, failure: in_lost_log(setting, pair) == "rekey" and {*pair} - {"rekey"} != {"nothing"},
    ),
    Fault(
        "lost-deletion-of-moved-row",
        "After a lost log, the preview gives a child the new key of a parent that the answer deletes.",
        "natural-plain,set-null,unseen-12,branch,lost-log,after rekey/delete",
        lambda setting, pair, failure: in_lost_log(setting, pair) and {*pair} == {"rekey", "delete"},
    ),
    Fault(
        "cascade-after-lost-log",
        "Just after a lost log, a child that follows its parent's new key undoes the other site's SET NULL.",
        "local-counter,set-null,unseen-12,lost-log,before reinsert/rekey",
        lambda setting, pair, failure: (
            setting.incident in ("lost-log", "restored-hub-one-log")
            and setting.children == "set-null"
            and setting.overlaps
            and {*pair} - REINSERTIONS == {"rekey"}
            and " has item " in failure.text
        ),
    ),
    Fault(
        "lost-change-beats-reinsertion",
        "A change in a lost log undoes the other site's later re-insertion of the row, without a question.",
        "natural-plain,unseen-21,lost-log,between delete/reinsert",
        lambda setting, pair, failure: in_lost_log(setting, pair) in ("delete", "leave") and pair[1] in REINSERTIONS,
    ),
    Fault(
        "lost-insert-does-not-clash",
        "A row that was inserted in a lost log is merged with the other site's different row under that key.",
        "natural-plain,unseen-12,branch,lost-log,after insert/insert",
        lambda setting, pair, failure: (
            in_lost_log(setting, pair) and {*pair} == {"insert"} and setting.key == "natural"
        ),
    ),
]
FAULTS = [*OF_TWO_SITES, *OF_RECOVERY]

# The reason of each is the first cell of its row in docs/limits.md.
INVISIBLE = [
    Fault(
        "unchanged-in-lost-log",
        "A row is deleted and inserted again, or a value changes and changes back, and that part of the log is lost.",
        "natural-unique,unseen-21,lost-log,after edit/reinsert",
        lambda setting, pair, failure: in_lost_log(setting, pair) in REINSERTIONS and failure.law == 4,
    ),
]


def fault_of(setting, pair, failure):
    """Return the entry that explains a failure, or None.  No entry explains one for which no row is to blame."""
    found = (fault for fault in [*FAULTS, *INVISIBLE] if pair and fault.covers(setting, pair[1:], failure))
    return next(found, None)
