"""Generates the golden store for the current format: `python -m tests.storage.golden`.

A committed golden store is never changed. It contains every row kind, packed entries, a long key, two buckets,
members, a GC horizon, a deletion log, a cursor, an unfinished snapshot transfer, idempotency keys, WAL records that no
checkpoint covers (including a run and a packed record), and a torn tail.
"""

from __future__ import annotations

import json
import shutil
import sys
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from crdtsync.clocks.tokens import make_token
from crdtsync.datatypes import cursor
from crdtsync.kernels import cell_add, cell_at, latest_set, records_keys, row_cell
from crdtsync.membership.records import MEMBER, MemberRecord
from crdtsync.storage.actors import PRIVATE
from crdtsync.storage.idempotency_table import DIGEST_BYTES, Entry, Request
from crdtsync.storage.store import Store
from crdtsync.storage.txn import Txn
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.record_types import payload
from tests.kernels.encodings import record_pack
from tests.storage.helpers import (
    add,
    increment,
    open_store,
    publish,
    pull,
    remove,
    requests_of,
    reset,
    rows_of,
    set_register,
    set_values,
)

GOLDEN = Path(__file__).parents[1] / "golden" / "storage-v3"
SETTINGS = {"segment_bytes": 1 << 14, "map_bytes": 1 << 22}


def write_history(store: Store, other: Store) -> None:
    """Apply a short history that uses every feature of the format."""
    other.transact(
        "default", lambda txn: [set_register(txn, "r", "theirs"), set_values(txn, "v", 1), increment(txn, "c")]
    )
    store.transact("default", lambda txn: [add(txn, "s", item) for item in (1, "é", b"\0", None, True, "x" * 600)])
    for each in (store, other):  # the format allows any id, and those of the committed store are wholly random
        each.core.actors.ids[PRIVATE] = each.core.random.getrandbits(64)
    publish(store, other)
    position = cursor.Cursor(
        "s", make_token(store.identity.cluster(), {"default": store.buckets.clock("default")}), None
    )
    store.transact("default", lambda txn: cursor.commit(txn, cursor.place_of("reader"), position.encode()))
    store.identity.put_members([MemberRecord("n1", 1, MEMBER, "127.0.0.1:7400", 5), MemberRecord("n2", 3, MEMBER)])
    store.transact("default", lambda txn: [set_register(txn, "r", {"a": [1, 2.5]}), set_values(txn, "v", 2)])
    store.transact("second", lambda txn: increment(txn, "only", -3))
    pull(store, other)
    store.transact("default", lambda txn: [remove(txn, "s", 1), set_register(txn, "gone", 1)])
    store.transact("default", lambda txn: [set_register(txn, "gone", None, delete=True), reset(txn, "c")])
    store.gc.collect("default", store.buckets.clock("default"), 1 << 63)
    store.transact("default", lambda txn: [remove(txn, "s", None), increment(txn, "c", 7)])
    part, after = other.deltas.scan("default", b"", 1)
    store.staging.add("third", other.buckets.clock("default"), store.applier.decode("third", part), after or b"x")
    write_once(store, "default", "in-the-table", lambda txn: add(txn, "s", "asked"))
    write_once(store, "default", "with-a-result", lambda txn: setattr(txn, "result", 42))
    store.transact("second", write_record)
    store.checkpoint()
    store.gc.collect("default", store.buckets.clock("default"), 1 << 63)
    write_once(store, "second", "in-the-journal", lambda txn: increment(txn, "only", 2))
    write_once(store, "second", "changes-nothing", lambda txn: None)
    store.transact("default", lambda txn: [add(txn, "s", "after the checkpoint"), set_values(txn, "v", 3)])
    journal_record(store)
    journal_run(store)
    store.flush()
    store.transact("second", lambda txn: set_register(txn, "last", "before the torn tail"))


def write_once(store: Store, bucket: str, request: str, ops: Callable[[Txn], object]) -> None:
    """Write with an idempotency key."""
    store.writes.transact_once(bucket, Request(request, request[:DIGEST_BYTES].encode()), ops)


def write_record(txn: Txn) -> None:
    """Write the fields of a map, which the checkpoint packs."""
    for field in (b"sku", b"", b"price"):
        txn.put(
            b"in the table\0m%s\0l" % field, latest_set(None, *txn.next_event(), txn.stamp(0) + len(field), b"\x01")
        )


def journal_record(store: Store) -> None:
    """Append a packed record to the WAL like a compiled page does, but in a way that works on any kernels."""
    bucket, actor = store.core.named["second"], store.core.actors.index[store.identity.actor()]
    key, first = b"in the journal\0m", bucket.clock[actor] + 1
    records = {key: record_pack(actor, first, store.core.hybrid.now(), [(b"sku", b"\x02"), (b"name", b"\xa1x")])}
    store.wal.journal.append(payload(record_types.WRITE, bucket.number, actor, first + 1, [key, records[key]]))
    bucket.install_events(actor, first, records_keys([key], records), [], [], [], records)


def journal_run(store: Store) -> None:
    """Append a counter run to the WAL like the compiled write path does, but in a way that works on any kernels."""
    bucket, actor = store.core.named["second"], store.core.actors.index[store.identity.actor()]
    key, first = b"only\0p" + actor.to_bytes(4, "big"), bucket.clock[actor] + 1
    before = bucket.get(key)
    image = cell_add(before, actor, first, 1, 0)
    _, _, _, ups, downs, *_ = row_cell(image)
    store.wal.journal.tail.append_run(payload(record_types.RUN, bucket.number, actor, key, image), first, ups, downs)
    store.wal.journal.tail.step(first + 1, ups + 10, downs)
    store.wal.journal.tail.step(first + 5, ups + 10, downs + 4)
    after = cell_at(image, actor, first + 5, ups + 10, downs + 4)
    bucket.install_events(actor, first + 5, [key], [key], [after], [before])


def entry_as_json(entry: Entry) -> list[Any]:
    """Return an idempotency entry in JSON form. Formats before 1.5 have no result."""
    return [*entry[:4], entry.digest.hex(), *([entry.result.hex()] if entry.result else [])]


def describe(store: Store) -> dict[str, Any]:
    """Return the state that must be the same after the store is reopened."""
    requests = {key: entry_as_json(entry) for key, entry in requests_of(store).items()}
    return {
        **({"requests": requests} if requests else {}),  # format 1.0 had none
        "node": store.node,
        "cluster": store.identity.cluster(),
        "start": store.identity.start,
        "actors": store.core.actors.ids,
        "members": sorted([r.node, r.epoch, r.state, r.address, r.start] for r in store.identity.members().values()),
        "staging": [sorted(store.staging.progress("third")[0].items()), store.staging.progress("third")[1].hex()],  # type: ignore[index]
        "buckets": {
            name: {
                "clock": sorted(store.buckets.clock(name).items()),
                "floor": sorted(store.buckets.floor(name).items()),
                "stamp_floor": store.buckets.stamp_floor(name),
                "digest": f"{store.buckets.get(name).digest():032x}",  # type: ignore[union-attr]
                "rows": {key.hex(): image.hex() for key, image in rows_of(store, name).items()},
            }
            for name in store.buckets.names()
        },
    }


def make(target: Path) -> None:
    """Write store.tar.gz and expected.json into `target`."""
    with tempfile.TemporaryDirectory() as place:
        path = Path(place) / "store"
        store, other = open_store(path, seed=1, **SETTINGS), open_store(seed=2, name="n2")
        write_history(store, other)
        expected = describe(store)
        at = store.wal.journal.position()
        store.abandon()
        segment = path / "journal" / f"segment-{at.segment:016x}"
        data = bytearray(segment.read_bytes())
        data[at.offset : at.offset + 30] = b"\x20\0\0\0torn by a crash in its middle"[:30]
        segment.write_bytes(data)
        target.mkdir(parents=True, exist_ok=True)
        (target / "expected.json").write_text(json.dumps(expected, indent=1, sort_keys=True) + "\n")
        (path / "table.mdb-lock").unlink()
        with tarfile.open(target / "store.tar.gz", "w:gz") as archive:
            archive.add(path, "store")
        shutil.rmtree(path)


if __name__ == "__main__":
    if GOLDEN.exists():
        sys.exit(f"{GOLDEN} already exists and must not change. Use a new directory for a new format.")
    make(GOLDEN)
