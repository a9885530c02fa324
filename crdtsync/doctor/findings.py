"""The result of a check."""

from __future__ import annotations

from typing import NamedTuple

from crdtsync.errors import CrdtsyncError

OK, WARNING, ERROR = "ok", "warning", "error"


class Finding(NamedTuple):
    """One observation. `check` is a stable name for scripts, and `fix` is empty only if the level is OK."""

    level: str
    check: str
    message: str
    fix: str = ""


def from_error(check: str, error: CrdtsyncError | OSError, fix: str) -> Finding:
    """Return an error as a finding, with its own hint or else `fix`."""
    if isinstance(error, CrdtsyncError):
        return Finding(ERROR, check, error.message, error.hint or fix)
    return Finding(ERROR, check, f"{str(error).rstrip('.')}.", fix)
