"""Notes a program's write to a field of a hub's record that has raced with the hub's own write.

The register keeps only the later of the two, and does not show that they were concurrent. The note lets the hub apply
the field's merge policy instead. `hub/stages/merge/races.py` reads the notes, and deletes them.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256

from crdtsync.datatypes import lwwregister
from crdtsync.rows import keys, values
from crdtsync.rows.hub_keys import HUB_RACES, entity_of
from crdtsync.rows.txn import Txn


def is_hubs_field(get: Callable[[bytes], bytes | None], rowkey: bytes) -> bool:
    """Return whether a row is a register in the map of a hub's record. `get` looks up a row."""
    if entity_of(get, rowkey) is None:
        return False
    parsed = keys.parse(rowkey)
    return len(parsed.fields) == 1 and parsed.code == lwwregister.CODE


def note(txn: Txn, rowkey: bytes, ms: int, payload: bytes | None) -> None:
    """Note a write that was made at `ms`. A `payload` of None has removed the field.

    Every node gives the note of one write the same name. The value has a row of its own, so it fits any size and depth.
    """
    parsed = keys.parse(rowkey)
    about = values.encode([parsed.name, parsed.fields[0], ms])
    name = f"{HUB_RACES}{sha256(parsed.name.encode()).hexdigest()[:16]}/{sha256(about).hexdigest()[:16]}"
    lwwregister.write(txn, keys.top(name, lwwregister.CODE), about)
    if payload is not None:
        lwwregister.write(txn, keys.top(f"{name}=", lwwregister.CODE), payload)
