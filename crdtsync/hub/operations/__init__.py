"""What operators see of a hub, and what they can ask of it.  docs/guide/hub-operations.md is the manual.

All of a hub's state is in the store, so these are plain functions of a `State`, on a node or through a client:

    store = description.find(crdtsync.connect("127.0.0.1:7410"))
    status.status(store)["healthy"]
    actions.resolve(store, "4be0643f1d98", side="erp", by="dana", reason="The price list says so.")

They return data that is ready for JSON, with times in ISO 8601 and personal data masked.  They raise `NotFound` for an
unknown name and `Rejected` for a request that cannot be carried out.  Only `check` and `reconcile` need the hub file.
"""

from __future__ import annotations

from crdtsync.errors import CrdtsyncError


class NotFound(CrdtsyncError, LookupError):
    """There is no such hub, flow, record, conflict or dead letter."""

    changed = ""


class Rejected(CrdtsyncError, ValueError):
    """The request cannot be carried out as it was made."""

    changed = ""
    exit_code = 2
