"""Which keys are a hub's records. Every node can tell, whether or not it runs the hub.

The hub lists an entity in the records' bucket before it writes any of its records, and a bucket replicates in causal
order. So a node that has a record knows that it is one.
"""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.kernels import entity_of as entity_of
from crdtsync.kernels import row_latest
from crdtsync.rows import values
from crdtsync.support.abbreviations import ENDING, abbreviated, row_of_whole_name

# The hub's state is under this prefix in the records' bucket, and in a log bucket; see hub/store/state.py.
HUB_PREFIX = "~hub/"
HUB_ENTITIES = HUB_PREFIX + "links/"  # + entity: a register for each that the hub has or had
HUB_RACES = HUB_PREFIX + "races/"  # see datatypes/races.py
HUB_CALLS = HUB_PREFIX + "calls/"  # see node/call_notes.py
HUB_SET_ASIDE = HUB_PREFIX + "set-aside/"  # see datatypes/ledger.py
HUB_CHECKED_ROW = HUB_PREFIX.encode() + b"checked\0l"  # the entities whose records a write can make invalid
HUB_FORMAT_ROW = HUB_PREFIX.encode() + b"format\0l"  # a bucket with a hub's records has it
HUB_RECORD_STATES = (
    HUB_PREFIX.encode() + b"e/",
    HUB_PREFIX.encode() + b"e0",
)  # the range of their merged states and links


def merged_row_of(get: Callable[[bytes], bytes | None], rowkey: bytes, key_bytes_max: int) -> bytes:
    """Return the key of the row in which the hub has the merged state of the record that a row belongs to."""
    record = rowkey[: rowkey.index(0)].decode()
    if ENDING.search(record):
        record = hub_row(get, row_of_whole_name(record)).decode() or record
    entity, key = record.split(":", 1)
    return _register(abbreviated(f"{HUB_PREFIX}e/{entity}/m/{key}", key_bytes_max))


def hub_row(get: Callable[[bytes], bytes | None], name: str) -> bytes:
    """Return a row of the hub's state, still packed. It is empty if there is none."""
    image = get(_register(name))
    return values.load(payload) if image is not None and (payload := row_latest(image)[3]) else b""


def _register(name: str) -> bytes:
    return name.encode() + b"\0l"
