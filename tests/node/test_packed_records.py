"""A store that packs records, on disk, cannot be told from one that does not, in memory."""

from __future__ import annotations

import inspect
import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest import mock

import lmdb
import pytest

import crdtsync
from crdtsync import kernels
from crdtsync.backup.restorer import restore
from crdtsync.config import ClusterSettings
from crdtsync.errors import BatchTooLarge, RowDamaged, TableFailed
from crdtsync.handles.batches import BatchScope
from crdtsync.kernels import block_head
from crdtsync.node import operations
from crdtsync.storage.feed.changes import LogScan, read_objects
from crdtsync.storage.integrity.check import check
from crdtsync.storage.store import Store
from crdtsync.storage.table.block_layout import stored_entries
from crdtsync.storage.table.kv import Paging
from crdtsync.storage.table.lmdb_kv import LmdbMap
from tests.lengths import cases, first_few, long_seeds
from tests.node.declining import without_drafts
from tests.node.test_fast_paths import bucket_on, outcome
from tests.storage.helpers import NOW, bucket_of, check_invariants, config, publish, pull, state_of

FIELDS = ("sku", "", "name", "price", "ü", "stock")
LONG_KEY, LONG_FIELD = "k" * 250, "f" * 250  # together too long to be packed
ROWS = {f"row:{number:03}": {"sku": f"s{number}", "name": "n" * 20, "price": number / 4} for number in range(200)}


class Side:
    """One of the two stores of a history. The plain one never packs, and has no compiled transactions."""

    def __init__(self, path: Path | None, now_ms: Callable[[], int], seed: int, cache: int) -> None:
        self.path, self.now_ms, self.seed, self.cache = path, now_ms, seed, cache
        self.kept: dict[str, Any] = {}  # the disk and the table of a store in memory
        self.notified: set[bytes] = set()
        self.open()
        publish(self.store)

    def open(self) -> None:
        self.seed += 100
        settings = config(cache_bytes_max=self.cache, segment_bytes=1 << 20)
        self.store = Store.open(self.path, settings, random=random.Random(self.seed), now_ms=self.now_ms, **self.kept)
        disk, table = self.store.core.disk, self.store.core.table
        self.kept = {} if self.path else {"disk": disk, "maps": lambda: table}
        self.bucket = bucket_on(self.store)
        if self.path is None:
            self.bucket.writer = mock.Mock(**{"write.return_value": 0})
        self.bucket.flag("opened").enable()

    @contextmanager
    def active(self) -> Iterator[Side]:
        with ExitStack() as patches:
            if self.path is None:
                patches.enter_context(without_drafts())
            yield self

    def state(self) -> tuple[Any, ...]:
        """A horizon lists its actors as a collection met them, in a memtable or in the table, so it is sorted."""
        rows, clock, horizon, *rest = state_of(self.store)
        return rows, clock, sorted(horizon.items()), rest, sorted(self.notified)

    def packed(self) -> int:
        rows = bucket_of(self.store)
        return sum(len(layer.records) for layer in (rows.active, rows.frozen) if layer is not None)


class History:
    """Random calls, each made on both sides. Reads are calls too, and few, since they unpack records."""

    def __init__(self, seed: int, path: Path) -> None:
        self.rng, self.now = random.Random(seed), NOW
        cache = self.rng.choice((0, 4000, 1 << 20))
        self.sides = Side(path, lambda: self.now, 1, cache), Side(None, lambda: self.now, 1, 1 << 20)
        self.peer = Side(None, lambda: self.now + 1, 2, 1 << 20)
        self.keys, self.met = [f"k{number}" for number in range(self.rng.choice((12, 150)))], Counter[str]()
        self.marks: list[dict[int, int]] = [{}]

    def both(self, call: Callable[[Side], Any]) -> None:
        results = []
        for side in self.sides:
            with side.active():
                results.append(outcome(lambda side=side: call(side)))
        assert results[0] == results[1]

    def run(self, steps: int) -> None:
        writes = [self.page] * 6 + [self.edit] * 5 + [self.remote, self.delete, self.expire, self.collect]
        others = [self.checkpoint, self.checkpoint, self.freeze, self.reopen, self.listen, self.backup, self.corrupt]
        reads = [self.read, self.read, self.read, self.listing, self.feed, self.delta, self.totals]
        for _ in range(steps):
            step = self.rng.choice(writes + others + reads)
            self.met[step.__name__] += self.sides[0].packed() > 0
            self.now += self.rng.choice((0, 1, 700))
            step()
        self.both(Side.state)
        check_invariants(self.sides[0].store)

    def key(self) -> str:
        return self.rng.choice(self.keys) if self.rng.random() < 0.98 else LONG_KEY

    def record(self) -> dict[str, Any]:
        rng = self.rng
        fields = rng.sample(FIELDS, rng.randint(1, 6)) if rng.random() < 0.95 else [LONG_FIELD, *map(str, range(70))]
        return {field: rng.choice((None, 1, 2, "text", [1], 1.5, "x" * 500)) for field in fields}

    def page(self) -> None:
        records = {self.key(): self.record() for _ in range(self.rng.choice((3, 8, 25)))}
        more, key = self.rng.random(), self.key()

        def write(side: Side) -> Any:
            with side.bucket.batch(request_id=f"r{self.now}{key[:9]}" if more > 0.9 else None) as batch:
                side.bucket.lwwregister(key).set(self.now)
                side.bucket.update_many(records)
                if more < 0.15:  # ends the page
                    side.bucket.map(key).pncounter("seen").increment()
            return batch.token

        self.both(write)

    def change(self) -> Callable[[Side], Any]:
        key, field, record = self.key(), self.rng.choice(FIELDS), self.record()
        return self.rng.choice((
            lambda side: side.bucket.map(key).__setitem__(field, self.now),
            lambda side: side.bucket.map(key).lwwregister(field).set(self.now),
            lambda side: side.bucket.map(key).update(record),
            lambda side: side.bucket.map(key).update({field: {"nested": 1, "too": 2}}),
            lambda side: side.bucket.map(key).remove(field),
            lambda side: side.bucket.map(key).pncounter("p").increment(),
            lambda side: side.bucket.set_many([key], [self.now]),
        ))  # fmt: skip

    def edit(self) -> None:
        self.both(self.change())

    def remote(self) -> None:
        change = self.change()
        outcome(lambda: change(self.peer))
        self.both(lambda side: pull(side.store, self.peer.store).rows)

    def delete(self) -> None:
        keys = [self.key() for _ in range(4)]
        self.both(lambda side: [side.bucket.delete(key) for key in keys])

    def expire(self) -> None:
        key = self.key()
        self.both(lambda side: side.bucket.expire(key, 1))

    def collect(self) -> None:
        pull(self.peer.store, self.sides[1].store)  # a tombstone is stable only once the peer has it
        self.both(lambda side: pull(side.store, self.peer.store).rows)
        self.both(lambda side: side.store.gc.collect("default", side.store.buckets.clock("default"), 2**63).rows)

    def checkpoint(self) -> None:
        packing, plain = (side.store for side in self.sides)
        if packing.checkpointer.error and not plain.checkpointer.error:  # `freeze` hit a step; only a disk has those
            assert packing.checkpoint()
            plain.checkpoint()
        else:
            self.both(lambda side: side.store.checkpoint())

    def freeze(self) -> None:
        """Let a checkpoint fail: at its first commit, or between two steps."""
        commits = self.rng.choice((0, 0, 1, 2))
        for side in self.sides:
            table, results = side.store.core.table, [mock.DEFAULT] * commits + [OSError("no")]
            with mock.patch.object(table, "commit", wraps=table.commit, side_effect=results), suppress(TableFailed):
                side.store.checkpoint()
        self.met["failure between steps"] += commits > 0 and bucket_of(self.sides[0].store).frozen is not None

    def reopen(self) -> None:
        if self.rng.random() < 0.5:
            for side in self.sides:
                side.store.abandon()
                side.open()

    def corrupt(self) -> None:
        """Flip a bit in a packed entry of the closed store, and repair its rows from the plain side."""
        packing, plain = self.sides
        assert packing.path is not None
        packing.store.close()
        plain.store.abandon()
        lost = flip_packed_entry(packing.path, self.rng)
        for side in self.sides:
            side.open()
        repair = packing.store.repair
        repair.verify_rows()
        assert sorted(bucket_of(packing.store).damaged) == lost
        keys = repair.damaged_keys("default")
        assert repair.apply("default", keys, plain.store.repair.rows_at("default", keys)) == len(lost)
        self.met["repaired rows"] += len(lost)

    def backup(self) -> None:
        after = self.mark()

        def rows(side: Side) -> Any:
            with closing(side.store.backups.snapshot()) as taken:
                (held,) = taken.buckets
                return held.clock, held.rows, list(taken.rows(held)), list(taken.rows_beyond(held, after))

        self.both(rows)

    def listen(self) -> None:
        for side in self.sides:
            side.store.core.on_change[:] = [lambda name, keys, local, side=side: side.notified.update(keys)]

    def read(self) -> None:
        key, field = self.key(), self.rng.choice(FIELDS)
        rowkey = f"{key}\0m{field}\0l".encode()
        self.both(self.rng.choice((
            lambda side: side.bucket.get(key),
            lambda side: side.bucket.get_many(self.keys[:5]),
            lambda side: side.bucket.map(key).lwwregister(field).value,
            lambda side: (key in side.bucket, list(side.bucket.map(key))),
            lambda side: bucket_of(side.store).scan(key.encode() + b"\0"),
            lambda side: [bucket_of(side.store).get(f"{each}\0m{field}\0l".encode()) for each in self.keys[:40]],
            lambda side: read_objects(side.store, "default", [rowkey], 100),
            lambda side: read_objects(side.store, "default", [key.encode() + b"\0m"], 100),
        )))  # fmt: skip

    def listing(self) -> None:
        prefix, reverse = self.key()[:2], self.rng.random() < 0.3
        self.both(lambda side: list(side.bucket.items(prefix, reverse=reverse)))

    def mark(self) -> dict[int, int]:
        """Return an earlier version vector, and note the present one."""
        earlier = self.rng.choice(self.marks)
        self.marks.append(self.sides[0].store.buckets.clock("default"))
        return earlier

    def feed(self) -> None:
        after, records = self.mark(), self.rng.random() < 0.5

        def heads(side: Side) -> list[bytes]:
            scan, found = LogScan(side.store, "default", b"", records, after, 10**6), set()
            while not scan.done:
                scan.fill()
                if scan.found:
                    found.update(head for head, _, _ in scan.found)
                    scan.advance(len(scan.found))
            return sorted(found)

        self.both(heads)

    def delta(self) -> None:
        after = self.mark()

        def rows(side: Side) -> list[Any]:
            parts = side.store.deltas.read("default", after, 1 << 24, 1 << 30).parts
            return sorted(row for part in parts for row in kernels.rows_unpack(part.count, part.keys, part.images, 99))

        self.both(rows)

    def totals(self) -> None:
        self.both(lambda side: bucket_of(side.store).count())
        if self.rng.random() < 0.5:
            self.both(lambda side: side.bucket.digest())


@contextmanager
def blocks_of(path: Path, database: bytes) -> Iterator[lmdb.Cursor]:
    """Yield a cursor that can change the blocks of a closed store."""
    with closing(lmdb.open(str(path / "table.mdb"), subdir=False, max_dbs=20, map_size=1 << 26, sync=False)) as env:
        handle = env.open_db(database, create=False)
        with env.begin(write=True) as writing:
            yield writing.cursor(handle)


def flip_packed_entry(path: Path, rng: random.Random) -> list[bytes]:
    """Flip a bit in the value of a packed entry of rows, if there is one. Return the keys that it stands for."""
    with blocks_of(path, b"row-blocks") as cursor:
        items = [(key, data, item) for key, data in cursor for item in stored_entries(data)]
        if not (packed := [each for each in items if each[2].shape]):
            return []
        key, data, item = rng.choice(packed)
        flipped = bytearray(data)
        flipped[data.index(item.value) + rng.randrange(len(item.value))] ^= 1 << rng.randrange(8)
        cursor.put(key, bytes(flipped))
    return [key for key, _ in item.pairs()]


def run_history(seed: int, path: Path) -> Counter[str]:
    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(operations, "PAGE_FROM", 2))
        stack.enter_context(mock.patch.object(BatchScope, "__exit__", inspect.unwrap(BatchScope.__exit__)))
        if seed % 3 == 0:  # checkpoints in steps
            stack.enter_context(mock.patch.object(LmdbMap, "paging", Paging(4096, 4096, 8192, 4, 64)))
            stack.enter_context(mock.patch("crdtsync.storage.checkpointer.AFFORDABLE_COPIES", 0))
        history = History(seed, path)
        for side in (*history.sides, history.peer):
            stack.callback(lambda side=side: side.store.abandon())
        history.run(60)
        history.sides[0].store.close()
    assert (report := check(path)).ok, report.lines()
    return history.met


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*first_few(range(cases(20)), 2), *long_seeds(range(100, 1100))])
def test_random_histories_agree(seed: int, tmp_path: Path) -> None:
    run_history(seed, tmp_path / "store")


@pytest.mark.long
def test_every_step_of_the_histories_meets_packed_records(tmp_path: Path) -> None:
    met: Counter[str] = Counter()
    for seed in range(30, 48):
        met.update(run_history(seed, tmp_path / str(seed)))
    assert all(met.values()) and met["repaired rows"] and met["failure between steps"], met


def count_entries(path: Path, database: bytes) -> int:
    """Return the number of entries in the blocks of a closed store, of which a packed one is one."""
    with blocks_of(path, database) as cursor:
        return sum(block_head(block)[2] for _, block in cursor)


@pytest.mark.parametrize("way", ["update_many", "update"])
def test_a_record_is_one_entry_of_the_table_and_one_of_its_event_log(way: str, tmp_path: Path) -> None:
    with crdtsync.open(tmp_path) as node:
        if way == "update_many":
            node.update_many(ROWS)
        for key, record in ROWS.items():
            node.map(key).update(record)
    assert count_entries(tmp_path, b"row-blocks") == count_entries(tmp_path, b"log-blocks") == len(ROWS)
    with crdtsync.open(tmp_path) as node:
        assert {key: value for key, _, value in node.items()} == ROWS


def test_a_page_of_new_records_is_logged_and_checkpointed_without_its_rows(tmp_path: Path) -> None:
    side = Side(tmp_path, lambda: NOW, 1, 1 << 20)
    before = side.store.wal.journal.written()
    side.bucket.update_many(ROWS)
    assert side.store.wal.journal.written() - before < 100 * len(ROWS)
    assert side.store.stats()["dirty_rows"] == 3 * len(ROWS) + 1
    assert side.bucket.get("row:007") == ROWS["row:007"] and side.packed() == len(ROWS) - 1
    layer = bucket_of(side.store).active
    side.store.close()
    assert len(layer.records) == len(ROWS) - 1 and check(tmp_path).ok


def test_the_limit_of_a_batch_counts_its_rows_as_peers_get_them() -> None:
    records = {"k" * 200 + key: record for key, record in ROWS.items()}
    with crdtsync.open(None, cluster=ClusterSettings(batch_bytes_max=100_000, value_bytes_max=1000)) as node:
        with pytest.raises(BatchTooLarge, match=r"A batch of 600 rows takes 14\d,\d{3} bytes"):
            node.update_many(records)
        assert not list(node.keys())


def test_a_corrupt_record_is_quarantined_whole_and_repaired_by_a_peer(tmp_path: Path) -> None:
    side, peer = Side(tmp_path, lambda: NOW, 1, 1 << 20), Side(None, lambda: NOW, 2, 1 << 20)
    side.bucket.update_many(ROWS)
    pull(peer.store, side.store)
    side.store.close()
    table = tmp_path / "table.mdb"
    table.write_bytes(table.read_bytes().replace(b"\xa4s123", b"\xa4s321"))
    assert sum("fails its checksum" in line for line in check(tmp_path).lines()) == 3
    side.open()
    with pytest.raises(RowDamaged):
        side.bucket.map("row:123")["price"]
    assert side.bucket.get("row:122") == ROWS["row:122"]
    side.store.repair.verify_rows()
    keys = side.store.repair.damaged_keys("default")
    assert side.store.repair.apply("default", keys, peer.store.repair.rows_at("default", keys)) == 3
    assert side.bucket.get("row:123") == ROWS["row:123"]
    side.store.close()
    peer.store.abandon()
    assert check(tmp_path).ok and count_entries(tmp_path, b"row-blocks") == len(ROWS) + 1


def test_backups_have_packed_records_and_their_later_changes(tmp_path: Path) -> None:
    with crdtsync.open(tmp_path / "node") as node:
        node.update_many(ROWS)
        node.backup(tmp_path / "full")
        node.map("row:001")["name"] = "edited"
        node.map("row:002").remove("price")
        node.delete("row:003")
        node.update_many({f"new:{key}": record for key, record in ROWS.items()})
        node.backup(tmp_path / "more", since=tmp_path / "full")
        expected = list(node.items()), node.digest()
    restore([tmp_path / "full", tmp_path / "more"], tmp_path / "restored", new_cluster=True)
    with crdtsync.open(tmp_path / "restored") as node:
        assert (list(node.items()), node.digest()) == expected
