"""Operations that write nothing, but make their batch fail unless a key is unchanged, or is the caller's to write.

They ask about what a node remembers of a key and not about its rows, so `node/operations.py` runs them itself.
"""

from __future__ import annotations

from crdtsync.errors import InvalidValue
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import VALUE, Txn, Verb

OWNER_MAX = 64  # characters of the name under which a caller locks keys


def at_node(txn: Txn, place: Place, payload: bytes) -> None:
    """Stand in for `run`, which marks a verb as a condition."""
    raise InvalidValue("Only a batch that a node applies itself can have a condition.", hint="")


VERBS = (
    UNCHANGED := Verb("unchanged", at_node, VALUE, writes=False),  # takes a version of the key
    LOCKED := Verb("locked", at_node, VALUE, writes=False),  # takes an owner, who must still hold the key's lock
    UNLOCK := Verb("unlock", at_node, VALUE, writes=False),  # the same, and it releases the lock
    UNTOUCHED := Verb("untouched", at_node, VALUE, writes=False),  # takes an owner; nothing was written since its lock
    UNLOCKED := Verb("unlocked", at_node, VALUE, writes=False),  # takes an owner, and no other may hold the lock
)
