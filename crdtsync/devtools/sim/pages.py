"""The workload of packed records: pages of whole records, and later changes to single fields and whole keys.

A page takes the compiled path, which packs the records of new keys. The checkers are told the rows that the slow path
would have written, so they know nothing of packing.
"""

from __future__ import annotations

import random
import struct
from functools import partial
from types import SimpleNamespace
from typing import Any

from crdtsync.datatypes import expiry, lwwregister, map, pncounter
from crdtsync.datatypes.registry import DELETE, everything_under
from crdtsync.devtools.sim import models
from crdtsync.devtools.sim.node import SimNode
from crdtsync.devtools.sim.target import Target
from crdtsync.devtools.sim.workload import Operation, RecordingTxn
from crdtsync.kernels import BY_FIELDS
from crdtsync.rows import values
from crdtsync.rows.keys import MAP, Place, name_of, top
from crdtsync.rows.txn import Verb
from crdtsync.storage.txn import Txn

KEYS = 60  # few enough that nodes write the same record concurrently, and again after it has been collected
FIELDS = ("sku", "name", "", "price")
PAGE_SHARE = 0.4  # of this workload's calls; the others change one record
PACKED_SHARE = 0.5  # of those changes go to a record that is still packed, if there is one
RECORD = SimpleNamespace(fast_path=BY_FIELDS)  # all that a page reads of an operation's verb
Page = dict[str, dict[str, int]]


class PageWorkload:
    """Draws the operations on packed records of one run, with a random generator of its own."""

    def __init__(self, cluster: Target) -> None:
        self.cluster, self._rng = cluster, random.Random(f"pages {cluster.world.seed}")

    def choose(self, node: SimNode, bucket: str) -> list[Operation]:
        """Return the operations of one call, or an empty list if another workload makes this call."""
        rng = self._rng
        if rng.random() >= self.cluster.plan.pages:
            return []
        keys = [f"row-{number}" for number in rng.sample(range(KEYS), rng.randint(2, 3))]
        if rng.random() >= PAGE_SHARE:
            verb, place, argument = self._change(self._packed_key(node, bucket) or keys[0])
            return [Operation(verb.name, place, argument, partial(models.execute, verb), self_checking=True)]
        page = {key: {field: rng.randrange(4) for field in rng.sample(FIELDS, rng.randint(1, 4))} for key in keys}
        return [Operation("page", top(keys[0], MAP), page, partial(self._write, node, bucket), self_checking=True)]

    def _packed_key(self, node: SimNode, bucket: str) -> str:
        """Return the name of a record that is still packed in a memtable, or "". A random key rarely is."""
        held = node.store.core.named.get(bucket)
        layers = () if held is None else filter(None, (held.frozen, held.active))
        prefixes = [prefix for layer in layers for prefix in layer.records]
        if not prefixes or self._rng.random() >= PACKED_SHARE:
            return ""
        self.cluster.world.count("change to a packed record")
        return name_of(self._rng.choice(prefixes)).decode()

    def _change(self, key: str) -> tuple[Verb, Place, Any]:
        rng = self._rng
        record, field = top(key, MAP), rng.choice(FIELDS)
        return rng.choice((
            (lwwregister.SET, record.inside(field, lwwregister.CODE), values.encode(rng.randrange(4))),
            (map.REMOVE, record, field.encode()),
            (pncounter.ADD, record.inside("ordered", pncounter.CODE), 1),  # sorts among the fields
            (DELETE, everything_under(key), None),
            (DELETE, everything_under(key), None),
            (expiry.EXPIRE, everything_under(key), values.encode(0.2)),
        ))  # fmt: skip

    def _write(self, node: SimNode, bucket: str, recording: RecordingTxn, place: Place, page: Page) -> None:
        txn, held = recording.txn, node.store.core.named.get(bucket)
        assert isinstance(txn, Txn)
        done = 0
        if held is not None:
            expected = RecordingTxn(Txn(held, txn.actor, node.store.core.hybrid), recording.changes)
            done = txn.run_page([(RECORD, top(key, MAP), _fields(record)) for key, record in page.items()])
            for key in list(page)[:done]:
                models.update(expected, top(key, MAP), page[key])
            if txn.records:
                self.cluster.world.count("packed page on an edge node" if node.edge else "packed page")
        for key in list(page)[done:]:
            models.update(recording, top(key, MAP), page[key])


def _fields(record: dict[str, int]) -> bytes:
    """Return the argument of a record operation: see native/records.pxi."""
    rows = [(field.encode() + b"\0l", values.encode(value)) for field, value in record.items()]
    return b"".join(struct.pack("<II", len(tail), len(payload)) + tail + payload for tail, payload in rows)
