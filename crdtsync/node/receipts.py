"""Stores a request id that a caller has chosen in the batch of its write, so that every replica has both or neither.

The id becomes a sender of `datatypes.uploads` that makes one write. Its receipt has the write's digest and result. Its
trace lets `light.duplicates` correct the counters if two nodes have applied the write before they heard of each other.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import TYPE_CHECKING

from crdtsync.datatypes import pncounter, uploads
from crdtsync.datatypes.uploads import RECEIPTS, REQUESTS, RequestReceipt, Step, Trace
from crdtsync.kernels import row_cell, row_cell_value
from crdtsync.rows import keys, request_ids, values
from crdtsync.rows.amounts import STEP_MAX
from crdtsync.rows.txn import put_value, remove_below
from crdtsync.storage.idempotency_table import reused

if TYPE_CHECKING:
    from crdtsync.storage.idempotency_table import Request
    from crdtsync.storage.store import Store
    from crdtsync.storage.txn import Txn

TRACE_BYTES_MAX = 1 << 16  # a batch with more counters is not corrected


def is_replicated(store: Store, id: str) -> bool:
    """Return whether an id gets a receipt. An edge node's role may not allow it, and no other node sees its retries."""
    return not (store.config.is_edge or request_ids.generated(id))


def run_once(store: Store, bucket: str, request: Request, run: Callable[[Txn], object], txn: Txn) -> bool:
    """Run a write unless the bucket has its receipt, and return whether it had. Raises BatchMisuse."""
    sender = REQUESTS + blake2b(request.id.encode(), digest_size=uploads.USER_BYTES).digest()
    stored, now_ms = uploads.read(txn.get(RECEIPTS + sender), RequestReceipt), store.core.now_ms()
    if known := [each for each in stored if each.handled_ms + 1000 * store.config.request_age_max >= now_ms]:
        first = next((each for each in known if each.digest == request.digest), None)
        if first is None:
            raise reused(bucket, request.id)
        txn.result = values.load(first.result) if first.result else None
        return True
    write = uploads.traces_of(sender, int.from_bytes(request.digest))
    remove_below(txn, write)  # those of an expired use of the id would make this write look like a duplicate
    receipt = RequestReceipt(applied=1, handled_ms=now_ms, digest=request.digest)
    put_value(txn, RECEIPTS + sender, uploads.encode(receipt))  # first, since no row can follow a compiled page
    run(txn)
    if txn.result is not None:
        receipt.result = values.encode(txn.result)
        put_value(txn, RECEIPTS + sender, uploads.encode(receipt))
    if store.identity.cluster() and (steps := _steps(txn)):
        trace = uploads.encode(Trace(now_ms, False, steps, []))
        if len(trace) <= min(TRACE_BYTES_MAX, store.config.cluster.value_bytes_max):
            store.traces.put(txn, write, trace)
    return False


def _steps(txn: Txn) -> list[Step]:
    """Return what a transaction has added to each PN-counter, since any reset of it in the same transaction."""
    steps, before = [], dict(txn.overwritten_rows())
    for rowkey, image in txn.rows.items():
        prefix = keys.object_prefix(rowkey)
        if image is None or not prefix.endswith(pncounter.CODE):
            continue
        owner, start, seq, _, _, base_seq, _, _ = row_cell(image)
        is_continued = rowkey in before and max(start, base_seq) < txn.first
        amount = row_cell_value(image) - (row_cell_value(before[rowkey]) if is_continued else 0)
        if owner == txn.actor and 0 < abs(amount) <= STEP_MAX:
            steps.append(Step(prefix, amount, seq))
    return steps
