"""The known faults that show only on PostgreSQL.  Their witnesses need a server; see `known_faults`."""

from tests.hub.cases.known_faults import (
    EDITS,
    LOST_CHILDREN,
    REINSERTIONS,
    VALUES,
    Fault,
    has_no_slot,
    is_second_unlogged,
)

SERVER_FAULTS = [
    Fault(
        "restore-undoes-later-edit",
        "An edit that a restored database has made without a slot passes for a reverted value. The answer that keeps "
        "the hub's records undoes it, also in the rows that the preview has no room for.",
        "shared-plain,unseen-12,restored-database,between,postgres reinsert/edit",
        lambda setting, pair: has_no_slot(setting) and pair and pair[1] in EDITS | REINSERTIONS,
        {3: {"unlogged edit"}, 4: VALUES},
    ),
    Fault(
        "restore-undoes-later-deletion",
        "Likewise, a row that a restored database has deleted without a slot comes back.",
        "shared-plain,unseen-12,restored-database,between,postgres reinsert/delete",
        lambda setting, pair: has_no_slot(setting) and pair and pair[0] in REINSERTIONS and pair[1] == "delete",
        {4: {"items surplus"}},
    ),
    Fault(
        "unlogged-change-of-key",
        "A change of key that no slot or publication has recorded misses the other site's changes of the row.",
        "shared-plain,unseen-12,restored-database,between,postgres edit/rekey",
        lambda setting, pair: is_second_unlogged(setting) and (not pair or pair[1] == "rekey"),
        {1: {"unique letter", "reference letter"}, 4: {"items surplus", "items.id", *VALUES, *LOST_CHILDREN}},
    ),
    Fault(
        "unlogged-insert-does-not-clash",
        "A new row that no slot or publication has recorded is merged with the other site's row under that key.",
        "natural-counter,set-null,unseen-12,branch,swap-table,between,sites,postgres insert/insert",
        lambda setting, pair: is_second_unlogged(setting) and {*pair} == {"insert"} and setting.key == "natural",
        {4: {"items.name", "items.note", "items.quantity", "start question"}},
    ),
]


def server_fault_of(setting, pair, failure):
    """Return the fault that explains a failure, or None.  The pair is None if no row is to blame."""
    return next((fault for fault in SERVER_FAULTS if fault.explains(setting, pair[1:] if pair else (), failure)), None)
