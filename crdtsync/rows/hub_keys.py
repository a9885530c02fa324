"""Which keys are a hub's records. Every node can tell, whether or not it runs the hub.

The hub lists an entity in the records' bucket before it writes any of its records, and a bucket replicates in causal
order. So a node that has a record knows that it is one.
"""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.kernels import row_dead

# The hub's state is under this prefix in the records' bucket, and in a log bucket; see hub/store/state.py.
HUB_PREFIX = "~hub/"
HUB_ENTITIES = HUB_PREFIX + "links/"  # + entity: a register for each that the hub has or had
HUB_RACES = HUB_PREFIX + "races/"  # see datatypes/races.py
_MERGED = HUB_PREFIX.encode() + b"e/%b/m/%b\0l"
_LISTING = HUB_ENTITIES.encode() + b"%b\0l"


def entity_of(get: Callable[[bytes], bytes | None], rowkey: bytes) -> bytes | None:
    """Return the entity to which the key of a (partial) row key belongs, or None. `get` looks up a row."""
    entity, colon, _ = rowkey.partition(b":")
    if not colon or 0 in entity:
        return None
    image = get(_LISTING % entity)
    return None if image is None or row_dead(image) else entity


def merged_row_of(rowkey: bytes) -> bytes:
    """Return the key of the row in which the hub has the merged state of the record that a row belongs to."""
    entity, _, key = rowkey[: rowkey.index(0)].partition(b":")
    return _MERGED % (entity, key)
