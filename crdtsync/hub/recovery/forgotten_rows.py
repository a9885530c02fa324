"""Finds the rows that a system has both got and deleted since the backup from which the hub was restored.

No link knows such a row, so a listing does not miss it.  The system's own report of the deletion may have no key, or
may have been read in the lost time.  A copy of the row in another system would then create it again.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from crdtsync.hub.connector import Event
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.safety.verification.passes import Job


def deleted_since_backup(job: Job, state_time: float) -> Iterator[dict[str, Event]]:
    """Yield their deletions by the keys of their records, once for each page that the system is asked for.

    `state_time` is when the backup was last current, or 0 if the hub was not restored.

    Call it after the listing has been taken in.  A deleted row may share its key with a present one, whose link exists
    by then.
    """
    side, store = job.side, job.pipeline.state
    if not (state_time and side.flow.deletes and job.connector.can("scan_deleted")):
        return
    for page in job.connector.scan_deleted(side.flow, state_time):
        rows = []
        for event in page.events:
            try:
                if not side.leaves_out(event):
                    rows.append((side.key(event), event))
            except Invalid:
                continue  # it has no key, so it has never been a record
        rows = side.located(store, rows)
        states = side.states(store, [key for key, _ in rows])
        yield {
            key: replace(event, deleted=True)
            for (key, event), (_, link) in zip(rows, states, strict=True)
            if not (link.known or link.pending)
        }
