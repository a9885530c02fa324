"""The errors of operations."""

from __future__ import annotations

from crdtsync.errors import CrdtsyncError


class NotFound(CrdtsyncError, LookupError):
    """There is no such hub, flow, record, conflict or dead letter."""

    changed = ""


class Rejected(CrdtsyncError, ValueError):
    """The request cannot be carried out as it was made."""

    changed = ""
    exit_code = 2
