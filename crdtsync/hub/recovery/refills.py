"""Tells a table without a key whose rows have new values from one that has lost rows.

Such a row is known by its values.  So a refill, or a migration that leaves no trace in the log, makes each changed row
look like a missing record and a new one.  In a table with a key these would be updates, which need no person.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.hub.recovery.open_gaps import OpenGap
from crdtsync.hub.spec import Flow
from crdtsync.hub.store.logs.change_log import Entry


def are_replaced(flow: Flow, gap: OpenGap | None, missing: int, log: Iterable[Entry]) -> bool:
    """Return whether the table has got a new row for each of the `missing` records.  `log` has the entity's changes."""
    if not (flow.is_keyless and gap and gap.is_only_of_table):
        return False
    until = max(gap.since, gap.loaded_at) + flow.reload_wait
    changes = (entry.change for entry in log if gap.since <= entry.committed <= until)
    return missing <= sum((change.kind, change.system) == ("create", flow.system) for change in changes)
