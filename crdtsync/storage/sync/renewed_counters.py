"""Adds again what a premature expiry has taken from the PN-counters of a key; see `renewed.py`.

Every node at which the key is alive does so, under the same request id. If several did, their traces correct the sum.
Traces correct only PN-counters, so a G-counter, a decimal counter and a bounded counter get nothing back.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b

from crdtsync.datatypes import pncounter, uploads
from crdtsync.datatypes.expiry import Restart
from crdtsync.datatypes.uploads import REQUESTS, Step, Trace
from crdtsync.kernels import row_cell, row_cell_value, row_context
from crdtsync.rows import keys
from crdtsync.rows.amounts import STEP_MAX
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.traces import Traces
from crdtsync.storage.txn import Txn


def write_of(restart: Restart, actor_id: int) -> bytes:
    """Return the prefix of the traces of the write that undoes an actor's restart."""
    digest = blake2b(uploads.number_bytes(actor_id) + restart.rowkey, digest_size=uploads.USER_BYTES).digest()
    return uploads.traces_of(REQUESTS + digest, 0)


def taken_from(bucket: Bucket, mine: bytes, theirs: bytes, actor: int, removals: range) -> int:
    """Return what one of these events has taken from a cell, or 0 if an unseen reset may have taken it earlier."""
    owner, start, _, added, subtracted, my_base_seq, _, _ = row_cell(mine)
    _, their_start, _, _, _, base_seq, base_added, base_subtracted = row_cell(theirs)
    if their_start != start or base_seq <= my_base_seq:
        return 0
    others = dict(row_context(theirs))
    last = others.pop(actor, 0)
    if owner == actor:  # its later steps hide the removal's event, and its earlier ones would hide a reset
        is_removal = base_seq in removals and (base_added, base_subtracted) == (added, subtracted)
    else:
        is_removal = last in removals
    if not is_removal or any(seq > bucket.clock.get(other, 0) for other, seq in others.items()):
        return 0
    return row_cell_value(mine) - (added - base_added) + (subtracted - base_subtracted)


def add_again(traces: Traces, write: bytes, amounts: Mapping[bytes, int], txn: Txn) -> None:
    """Add the amounts to the counters with these prefixes. Raises CounterOverflow."""
    steps = []
    for prefix, amount in amounts.items():
        if 0 < abs(amount) <= STEP_MAX:
            steps.append(Step(prefix, amount, txn.next))
            pncounter.add(txn, keys.place_of(prefix), amount)
    traces.put(txn, write, uploads.encode(Trace(txn.now_us() // 1000, False, steps, [])))
