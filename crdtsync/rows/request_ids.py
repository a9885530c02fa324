"""The request ids that clients generate: 24 hex digits for the client, a hyphen, and an ascending hex number.

A client sends one with every write and repeats it only at the same node, so they are not replicated. The id in an
`OutcomeUnknown` may reach another program, so it also has "@" and the id of that node's store.  In a cluster, that id
changes when the machine restarts.
"""

from __future__ import annotations

import re

from crdtsync.kernels import generated_id

ELSEWHERE = "the first attempt went to another node, or the node's machine has restarted since"
ELSEWHERE_HINT = "Repeat the write at the `address` of the OutcomeUnknown. After a restart, read the data to find out."
_PINNED = re.compile(r"([0-9a-f]{24}-[0-9a-f]{1,15})@([0-9a-f]{1,16})").fullmatch
generated = generated_id  # returns the client and the number of a generated id, or None for a chosen one


def chosen(id: str) -> str:
    """Return a caller's id in a form that cannot be taken for a generated one, as an ObjectId with a number would."""
    id = str.__str__(id)  # the kernels take no subclass, such as a StrEnum
    return f"{id}#" if generated(id) else id


def pinned(id: str, store: int) -> str:
    """Return an id with the store that may have applied it, if only that store would know it."""
    return f"{id}@{store:x}" if store and generated(id) else id


def unpinned(id: str) -> tuple[str, int]:
    """Undo `pinned`. The store is 0 if the id has none."""
    found = "@" in id and _PINNED(id)
    return (found[1], int(found[2], 16)) if found else (id, 0)
