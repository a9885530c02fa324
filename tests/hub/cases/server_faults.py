"""The known faults that show only on PostgreSQL or MariaDB.  Their witnesses need a server; see `known_faults`."""

from tests.hub.cases.dimensions import OFFICE
from tests.hub.cases.known_faults import REINSERTIONS, Fault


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


SERVER_FAULTS = [
    Fault(
        "swap-doubts-reinsertion",
        "If a table is replaced, an unread row that was deleted and inserted again passes for a restored one.",
        "shared-plain,unseen-21,swap-table,between,mariadb reinsert/edit",
        lambda setting, pair, failure: (
            is_swapped_unread(setting) and setting.first == OFFICE and pair and pair[0] in REINSERTIONS
        ),
    ),
    Fault(
        "restore-undoes-later-edit",
        "The other site's earlier insert of a row overwrites an edit that a restored database has made without a slot.",
        "shared-plain,unseen-12,restored-database,between,postgres reinsert/edit",
        lambda setting, pair, failure: has_no_slot(setting) and pair and pair[0] in REINSERTIONS,
    ),
    Fault(
        "unlogged-change-of-key",
        "A change of key or a row that is inserted again merges wrongly, if no slot or publication has recorded it.",
        "shared-plain,unseen-12,restored-database,between,postgres edit/rekey",
        lambda setting, pair, failure: (
            is_second_unlogged(setting)
            and (pair[1] in ("rekey", *REINSERTIONS) if pair else "dead letter" in failure.text)
        ),
    ),
]


def server_fault_of(setting, pair, failure):
    """Return the fault that explains a failure, or None.  The pair is None if no row is to blame."""
    return next((fault for fault in SERVER_FAULTS if fault.covers(setting, pair[1:] if pair else (), failure)), None)
