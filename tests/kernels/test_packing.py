"""Reading packed records and entries gives back every byte."""

from __future__ import annotations

import random
import struct
import zlib
from typing import Any

import pytest

from crdtsync import kernels
from crdtsync.kernels import (
    LOG_KEY,
    NUMBER,
    encode_log,
    latest_set,
    presence_add,
    row_log_dots,
    rows_digest,
)
from crdtsync.storage.integrity.salvage_blocks import block_entries
from crdtsync.storage.table.block_layout import StoredEntry, stored_entries
from crdtsync.storage.table.encoding import decode_log, decode_row
from crdtsync.storage.table.flipped_bits import corrected
from tests.kernels.encodings import block_of_one, encode_row, raw, record_pack
from tests.kernels.test_blocks import LAST, Pairs, check_blocks, cursor_of, merge, read_all, write
from tests.lengths import cases, long_seeds

BUCKET = NUMBER.pack(1)
NAMES = (b"", b"a", b"ab", b"l", b"m", b"price", "ü".encode(), b"n" * 200, *(b"f%d" % number for number in range(70)))
STAMP = 1 << 56


def random_records(rng: random.Random, names: list[bytes], first: int = 1) -> dict[bytes, bytes]:
    """Return a packed record for each key name, with consecutive events from `first` on."""
    records = {}
    for name in names:
        count = rng.choice((1, 2, 3, 5, 8)) if rng.random() < 0.97 else 70
        sizes = (0, 1, 5, 20) if rng.random() < 0.9 else (0, 130, 700)
        fields = [(field, rng.randbytes(rng.choice(sizes))) for field in rng.sample(NAMES[: max(count, 8)], count)]
        records[name + b"\0m"] = record_pack(rng.choice((0, 0, 200)), first, STAMP + rng.randrange(3), fields)
        first += count
    return records


def entries_of(records: dict[bytes, bytes]) -> tuple[Pairs, Pairs]:
    """Return the entries of `rows` and `log` that a table without packing has for the records."""
    rows, log = [], []
    for key, image in zip(*kernels.records_rows(records), strict=True):
        rows.append((BUCKET + key, encode_row(BUCKET + key, image)))
        at = LOG_KEY.pack(1, *row_log_dots(image)[0])
        log.append((at, encode_log(at, BUCKET + key)))
    return rows, log


def puts_of(records: dict[bytes, bytes]) -> tuple[Pairs, Pairs, tuple[int, int, int]]:
    rows, log = kernels.Entries(), kernels.Entries()
    totals = kernels.table_records(1, records, rows, log)
    return list(rows.pairs(0, len(rows))), list(log.pairs(0, len(log))), totals


def test_a_packed_record_stands_for_the_rows_of_single_writes() -> None:
    fields = [(b"z", b"\x01"), (b"", b"v" * 300), (b"a", b"w" * 70_000)]
    records = {b"key\0m": record_pack(3, 127, STAMP, fields)}
    keys = [b"key\0m%s\0l" % name for name, _ in fields]
    images = [latest_set(None, 3, seq, STAMP, payload) for seq, (_, payload) in enumerate(fields, 127)]
    assert kernels.records_rows(records) == (keys, images)
    assert kernels.records_keys([b"x\0l", b"key\0m", b"y\0l"], records) == [b"x\0l", *keys, b"y\0l"]


def test_a_malformed_record_is_refused_or_stands_for_valid_rows() -> None:
    record, rng = record_pack(1, 200, STAMP, [(b"name", b"value"), (b"other", b"")]), random.Random(1)
    changed = [record[:at] + rng.randbytes(1) + record[at + 1 :] for at in range(len(record)) for _ in range(5)]
    for bad in (*(record[:size] for size in range(len(record))), record + b"\0", *changed):
        records = {b"k\0m": bad}
        try:
            keys, images = kernels.records_rows(records)
        except ValueError:
            with pytest.raises(ValueError, match="malformed"):
                puts_of(records)
            continue
        writes = list(map(kernels.row_latest, images))
        stamp, actor, first, _, _ = writes[0]
        assert [write[:3] for write in writes] == [(stamp, actor, first + number) for number in range(len(keys))]
        fields = [(key[3:-2], write[3]) for key, write in zip(keys, writes, strict=True)]
        assert record_pack(actor, first, stamp, fields) == bad and len(bad) == len(record)
        assert puts_of(records)[2][0] == len(keys)


@pytest.mark.parametrize("count", [0, 30, pytest.param(1100, marks=pytest.mark.long)])  # the last releases the GIL
def test_a_checkpoint_puts_records_as_the_entries_of_their_rows(count: int) -> None:
    records = random_records(random.Random(count), [b"key %d" % number for number in range(count)])
    *puts, totals = puts_of(records)
    keys, images = kernels.records_rows(records)
    assert totals == (len(keys), sum(map(len, keys + images)), rows_digest(list(zip(keys, images, strict=True))))
    for packed, expected in zip(puts, entries_of(records), strict=True):
        entries = kernels.Entries()
        entries.add(packed)
        assert sorted(kernels.puts_unpack(entries).pairs(0, len(keys))) == sorted(expected)


def test_a_memtable_unpacks_only_what_is_asked_for() -> None:
    records = random_records(random.Random(1), [b"a", b"ab", b"b", b"c"])
    layer = kernels.LayerState()
    layer.is_shared = False
    layer.loose, layer.records, layer.packed_rows, layer.origin, layer.pending, layer._fresh = {}, {}, 0, {}, {}, []
    rows = dict(zip(*kernels.records_rows(records), strict=True))
    for _ in range(2):
        kernels.layer_put_records(layer, records)
    assert layer.rows_for(b"a\0l") == layer.rows_for(b"\0E") == {} and layer.packed_rows == len(rows)
    assert layer.rows_for(b"a\0mabsent\0p") == {key: rows[key] for key in rows if key.startswith(b"a\0")}
    key = next(key for key in rows if key.startswith(b"b\0"))
    kernels.layer_put(layer, [key], [None], [rows[key]])
    assert list(layer.records) == [b"ab\0m", b"c\0m"] and len(layer.loose) + layer.packed_rows == len(rows)
    assert layer.rows == rows | {key: None} and not layer.origin and not layer.records and not layer.packed_rows
    assert sorted(layer._fresh) == sorted(rows) and layer.pending == dict.fromkeys(rows)


def test_unpacking_leaves_the_dicts_alone_that_a_checkpoint_reads() -> None:
    records = random_records(random.Random(1), [b"a", b"b"])
    layer, loose, packed = kernels.LayerState(), {}, dict(records)
    layer.loose, layer.records, layer.packed_rows, layer.pending, layer._fresh = loose, packed, 0, None, []
    layer.is_shared = True
    assert layer.rows == dict(zip(*kernels.records_rows(records), strict=True))
    assert (loose, packed) == ({}, records)


class Commits:
    """Random commits to one database, and what a dict holds after them."""

    def __init__(self, seed: int) -> None:
        self.rng, self.is_log = random.Random(seed), seed % 2
        self.model: dict[bytes, bytes] = {}

    def next(self) -> tuple[Pairs, list[bytes]]:
        rng = self.rng
        names = [b"key %02d" % number for number in rng.sample(range(30), rng.choice((0, 1, 4, 20)))]
        records = random_records(rng, names, rng.randrange(1, 150))  # over old rows and events too
        packed = dict(list(records.items())[: rng.randint(0, len(records))])
        taken = dict(entries_of(packed)[self.is_log])
        old = [key for key in self.model if key not in taken]
        share = rng.choice((0.0, 0.05, 0.9))
        deletes = [key for key in old if rng.random() < share]
        loose = dict(entries_of({key: records[key] for key in records.keys() - packed.keys()})[self.is_log])
        loose |= (self._edit(key) for key in rng.sample(old, min(len(old), 3)))
        stems = tuple(BUCKET + prefix for prefix in packed)
        loose = {key: value for key, value in loose.items() if key not in taken and not key.startswith(stems)}
        for key in deletes:
            del self.model[key]
        self.model |= taken | loose
        return puts_of(packed)[self.is_log] + sorted(loose.items()), deletes

    def _edit(self, key: bytes) -> tuple[bytes, bytes]:
        """Return an entry at or beside a key. Most kinds cannot be packed."""
        rng, value = self.rng, self.model[key]
        if self.is_log:
            return key, rng.choice((encode_log(key, BUCKET + b"top\0l"), value[:-1] + b"?", b"????" + value[4:]))
        first = latest_set(None, 0, 999, STAMP + 70_000, b"new")
        second, deleted = (latest_set(first, *dot, STAMP << 1, text) for *dot, text in ((1, 5, b"x"), (0, 1000, None)))
        expiring, last = latest_set(None, 0, 999, STAMP, b"x", 5), latest_set(None, 0, 999, 2**64 - 1, b"x")
        key = rng.choice((key, key, key[:-1] + b"o", key[:-1] + b"mx\0l"))[:400]
        value = encode_row(key, rng.choice((first, first, second, deleted, expiring, last, presence_add(None, 0, 9))))
        return key, value if rng.random() < 0.8 else b"????" + value[4:]


@pytest.mark.parametrize("seed", [*range(cases(40)), *long_seeds(range(100, 2100))])
def test_packed_blocks_hold_what_a_dict_would(seed: int) -> None:
    commits, blocks = Commits(seed), Pairs()
    rng = commits.rng
    size, most = rng.choice((256, 1024, 4072)), rng.choice((1, 3, 64))
    for _ in range(6):
        puts, deletes = commits.next()
        stored = [(b"" if high == LAST else high, block) for high, block in blocks]
        blocks, written = write(stored, puts, deletes, most, size)
        assert len(set(written)) == len(written)
        check_blocks(blocks, sorted(commits.model.items()), size)
    keys = sorted(commits.model)
    cursor = cursor_of(blocks)
    for at in rng.sample(range(len(keys)), min(len(keys), 10)):
        start, stop = rng.choice((keys[at], keys[at][:-1])), keys[min(at + rng.randrange(9), len(keys) - 1)]
        expected = [(key, commits.model[key]) for key in keys if start <= key < stop]
        assert cursor.get(start) == commits.model.get(start)
        assert cursor.set_range(start, stop) == bool(expected) and list(cursor) == expected
        cursor.set_range(start, stop)
        rows = cursor.rows(99, 1 << 20, 495)
        assert rows == [decode_row(*pair) for pair in expected[: len(rows)]]
        assert list(cursor) == expected[len(rows) :] and not any(decode_row(*one) for one in expected[len(rows) :][:1])


def test_a_packed_entry_has_the_specified_bytes() -> None:
    records = {b"k\0m": record_pack(3, 7, STAMP, [(b"z", b"one"), (b"a", b"2")])}
    expected = [
        (BUCKET + b"k\0mz\0l", b"\1a\0z\0", raw(3, 7, STAMP, 1, 0, 1, b"2", 0, 0, 3, b"one")),
        (LOG_KEY.pack(1, 3, 8), b"\2z\0a\0", b"k\0m"),
    ]
    for (key, shape, body), puts, loose in zip(expected, puts_of(records)[:2], entries_of(records), strict=True):
        block = block_of_one(key, struct.pack("<I", zlib.crc32(key + shape + body)) + body, shape)
        assert merge([], puts, []) == merge([], loose, []) == [(b"", block)]


def table_of(database: int) -> tuple[Pairs, bytes]:
    """Return the entries of six records with one shape, and their block."""
    fields = [(name, b"value") for name in (b"sku", b"name", b"price")]
    records = {b"key %d\0m" % number: record_pack(0, 1 + 3 * number, STAMP, fields) for number in range(6)}
    entries = sorted(entries_of(records)[database])
    ((_, block),) = merge([], entries, [], 1024)
    assert (
        len(stored_entries(block)) == 6
        and block.count(b"sku\0name\0price\0" if database else b"name\0price\0sku\0") == 1
    )
    return entries, block


@pytest.mark.parametrize("decode", [decode_row, decode_log])
def test_a_flipped_bit_is_corrected_or_fails_the_checksums_of_one_record(decode: Any) -> None:
    entries, block = table_of(decode is decode_log)
    values = sum(len(entry.value) for entry in stored_entries(block))
    for at in range(len(block)):
        flipped = block[:at] + bytes([block[at] ^ 1 << at % 8]) + block[at + 1 :]
        if at < len(block) - values:
            with pytest.raises(LookupError, match="fails its checksum"):
                read_all([(b"", flipped)])
            assert corrected(flipped) == block
            continue
        found = read_all([(b"", flipped)])
        lost = sorted(set(found) - set(entries))
        assert [key for key, _ in found] == [key for key, _ in entries]
        assert len(lost) == 3 and not any(decode(*pair) for pair in lost)
        repaired = merge([(b"", flipped)], [(lost[1][0], dict(entries)[lost[1][0]])], [], 1024)
        assert sorted(set(read_all(repaired)) - set(entries)) == [lost[0], lost[2]]


@pytest.mark.long
@pytest.mark.parametrize("decode", [decode_row, decode_log])
def test_salvage_invents_no_entry_and_loses_few(decode: Any) -> None:
    entries, block = table_of(decode is decode_log)
    kept = []
    for at in range(len(block)):
        found = block_entries(entries[-1][0], block[:at] + bytes([block[at] ^ 0x5A]) + block[at + 1 :], decode)
        found = [pair for pair in found if decode(*pair)]
        assert set(found) <= set(entries)
        kept.append(len(found))
    assert kept[:6] == [len(entries)] * 6  # the checksum and the number of entries
    assert sum(count < len(entries) - 6 for count in kept) <= 20  # the shape that all share


@pytest.mark.parametrize(
    ("key", "shape"),
    [
        (BUCKET + b"k\0ma\0l", b"\1"),
        (BUCKET + b"k\0ma\0l", b"\1a"),
        (BUCKET + b"k\0ma\0l", b"\3a\0"),
        (BUCKET + b"k\0ma\0l", b"\1b\0"),
        (BUCKET + b"k\0ma\0l", b"\1a\0a\0"),
        (BUCKET + b"k\0ma\0l", b"\1" + b"0" * 510 + b"\0a\0"),
        (b"a\0l", b"\1a\0"),
        (BUCKET + b"k\0ma\0l", b"\2a\0"),
        (LOG_KEY.pack(1, 0, 1), b"\2a\0b\0c\0"),
        (LOG_KEY.pack(1, 0, 99), b"\2" + b"a\0" * 65),
    ],
    ids=range(10),
)
def test_an_impossible_shape_is_corruption_in_a_block_and_no_packing_in_a_put(key: bytes, shape: bytes) -> None:
    item = StoredEntry(key, struct.pack("<I", zlib.crc32(key + shape + b"body")) + b"body", shape)
    blocks = [(b"", block_of_one(*item))]
    with pytest.raises(LookupError, match="fails its checksum"):
        read_all(blocks)
    with pytest.raises(ValueError, match="fails its checksum"):
        merge(blocks, [], [key])
    assert read_all(merge([], [item.as_put()], [])) == [item.as_put()]


def test_a_packed_put_may_reach_over_several_old_blocks() -> None:
    records = {b"k\0m": record_pack(0, 1, STAMP, [(b"f%02d" % number, b"") for number in range(40)])}
    for puts, expected in zip(puts_of(records)[:2], entries_of(records), strict=True):
        assert len(puts) == 1
        old = [(key + b"x", bytes(100)) for key, _ in expected]
        blocks, _ = write([], old, [])
        for deletes in ([], [key for key, _ in old]):
            after, _ = write(blocks, puts, deletes, most=1)
            assert read_all(after) == sorted(expected + old[len(deletes) :])
