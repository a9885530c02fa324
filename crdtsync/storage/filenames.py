"""Which names in the directory of a store are the store's own.  Whatever else lies there is somebody else's.

FORMAT.md says what they hold; those with a dot in front are directories of work under way.
"""

from __future__ import annotations

from crdtsync.storage.directory import JOURNAL, LOCK, MARKER, TABLE
from crdtsync.storage.integrity.clean_shutdown import NOTE, NOTE_MAKING

STAGE = ".restoring"  # where a restore builds the store
SCRATCH = ".merging"  # where a chain of backups is restored before it is merged
RECEIVED = ".received-"  # begins the name of a directory for backups that are sent to be merged
SOCKET = "admin.sock"  # where operators reach the node; a killed one leaves it

OWN = frozenset((
    MARKER, f"{MARKER}.new", LOCK, JOURNAL, NOTE, NOTE_MAKING, SOCKET, STAGE, SCRATCH,
    *(TABLE + ending for ending in ("", "-lock", ".new", ".new-lock", ".damaged")),
))  # fmt: skip


def is_own(name: str) -> bool:
    """Whether an entry of that name goes when the store goes."""
    return name in OWN or name.startswith(RECEIVED)
