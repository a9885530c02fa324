"""Records that arrive encoded are stored like the decoded ones, and bytes that are not canonical are refused."""

import datetime
import uuid
from decimal import Decimal
from unittest import mock

import msgpack
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import crdtsync
from crdtsync.errors import BatchMisuse, CrdtsyncError, InvalidKey, InvalidValue, ValueTooLarge
from crdtsync.kernels import pairs_pack, records_rows
from crdtsync.node import bucket as bucket_module
from crdtsync.rows import values
from crdtsync.storage import memtable

ZONES = st.none() | st.sampled_from([datetime.UTC, datetime.timezone(-datetime.timedelta(hours=5, minutes=30))])
SCALARS = st.one_of(
    st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False), st.text(max_size=40), st.binary(max_size=4),
    st.decimals(allow_nan=False, allow_infinity=False), st.dates(), st.datetimes(timezones=ZONES), st.uuids(),
    st.times(),
)  # fmt: skip
VALUES = st.recursive(
    SCALARS, lambda inner: st.lists(inner) | st.dictionaries(st.text(max_size=3), inner), max_leaves=6
)
RECORDS = st.dictionaries(st.sampled_from(["a", "b", "é", "name", ""]), VALUES, min_size=1)
BAD_BYTES = b"\0", b"\x80"
RECORD = {
    "count": -300,
    "day": datetime.date(2024, 2, 29),
    "id": uuid.UUID(int=7),
    "lines": [{"price": Decimal("-0.50"), "text": "é"}, 1.5],
    "seen": datetime.datetime(2024, 1, 2, tzinfo=datetime.UTC),
}


def encoded(entries):
    """Values that are bytes are taken as they are."""
    raw = {key: msgspec.Raw(each if isinstance(each, bytes) else values.encode(each)) for key, each in entries.items()}
    return msgspec.msgpack.encode(raw)


def stored(node):
    return {item.key: values.encode(item.value) for item in node.items()}


@settings(max_examples=15, deadline=None)
@given(
    st.lists(
        st.tuples(st.dictionaries(st.sampled_from("rst"), VALUES), st.dictionaries(st.sampled_from("klm"), RECORDS))
    )
)
def test_encoded_writes_store_what_the_decoded_ones_do(steps):
    with crdtsync.open(None) as plain, crdtsync.open(None) as in_pages, crdtsync.open(None) as one_by_one:
        for registers, records in steps:
            for node in plain, one_by_one:
                for key, value in registers.items():
                    node.lwwregister(key).set(value)
            plain.update_many(records, nested=False)
            one_by_one.update_many({key: values.encode(record) for key, record in records.items()}, nested=False)
            wrapped = {key: values.encode(value) for key, value in registers.items()}
            in_pages.bucket("default").write_encoded(encoded(wrapped), encoded(records))
        assert stored(in_pages) == stored(one_by_one) == stored(plain)


@pytest.mark.parametrize("position", range(0, len(values.encode(RECORD)), 8))
def test_a_changed_byte_is_stored_only_if_the_record_is_still_canonical(position):
    original = values.encode(RECORD)
    with crdtsync.open(None) as node:
        for at in range(position, min(position + 8, len(original))):
            for byte in {0, 1, 0x30, 0x2D, 0x7F, 0x80, 0x90, 0xA1, 0xC7, 0xCC, 0xD0, 0xD9, 0xFF, original[at] ^ 1}:
                key, record = f"{at}-{byte}", original[:at] + bytes([byte]) + original[at + 1 :]
                try:
                    node.bucket("default").write_encoded(encoded({}), encoded({key: record}))
                    node.update_many({key + "b": record}, nested=False)
                except CrdtsyncError:
                    assert key not in node
                else:
                    assert values.encode(node.map(key).value) == values.encode(node.map(key + "b").value) == record
                    assert values.encode(values.decode(record)) == record


def test_new_records_are_not_decoded_and_watchers_see_their_fields(node):
    bucket = node.bucket("default")
    with (
        node.watch("item:") as watcher,
        node.consumer("ignoring", "item:") as ignoring,
        mock.patch.object(bucket_module, "decoded", side_effect=AssertionError),
    ):
        assert len(ignoring.next(timeout=0) or ()) == 0
        bucket.write_encoded(encoded({"row": 1}), encoded({"item:1": RECORD}), ignored_by=[ignoring])
        assert next(watcher).key == "item:1"
        assert len(ignoring.next(timeout=0) or ()) == 0
    assert (node.get("row"), node.get("item:1")) == (1, RECORD)
    assert list(node.keys("item:")) == ["item:1"]


@pytest.mark.parametrize("is_in_table", [False, True])
def test_edits_of_records_are_not_decoded_either(node, is_in_table):
    bucket = node.bucket("default")
    with mock.patch.object(bucket_module, "decoded", side_effect=AssertionError):
        bucket.write_encoded(encoded({"row": 1}), encoded({"old": RECORD}))
        if is_in_table:
            node._store.checkpoint()
        bucket.write_encoded(encoded({"row": 2}), encoded({"old": {"count": 5, "more": None}, "new": RECORD}))
    assert (node.get("row"), node.get("old"), node.get("new")) == (2, RECORD | {"count": 5, "more": None}, RECORD)


def test_a_page_knows_the_size_of_its_records_as_rows(node):
    records = {f"key:{size}": RECORD | {"text": "x" * size} for size in (0, 100, 120, 220, 300, 70_000)}

    def compare_sizes(txn):
        assert txn.run_encoded(node.bucket("default"), encoded({}), encoded(records))
        keys, images = records_rows(txn.records)
        assert txn.packed_rows == len(keys) > 0
        assert txn.saved_bytes == len(pairs_pack(keys, images)) - len(pairs_pack([], [], b"", txn.records))

    node._store.transact("default", compare_sizes)


def test_a_single_write_after_a_page_makes_no_row_keys_for_its_fields(node):
    with mock.patch.object(memtable, "records_keys", side_effect=AssertionError):
        for number in range(4):
            node.lwwregister("heartbeat").set(number)
            node.bucket("default").write_encoded(encoded({}), encoded({f"item:{number}": RECORD}))
    assert node.get("heartbeat") == 3


@pytest.mark.parametrize("size", [1, 2, 3, 4, 7, 8, 9, 16, 17, 31])
def test_a_bad_byte_is_found_at_any_place_of_a_short_text(size):
    with crdtsync.open(None) as node:
        for at in range(size):
            with_nul, not_utf8 = (bytes([0xA0 | size]) + b"x" * at + bad + b"x" * (size - at - 1) for bad in BAD_BYTES)
            for record in b"\x81" + with_nul + b"\1", b"\x81" + not_utf8 + b"\1", b"\x81\xa1a" + not_utf8:
                with pytest.raises((InvalidKey, InvalidValue)):
                    node.bucket("default").write_encoded(encoded({}), encoded({"key": record}))
        assert not list(node.keys())


@pytest.mark.parametrize(
    ("registers", "records", "error", "message"),
    [
        (b"", encoded({}), InvalidValue, "The registers cannot be decoded"),
        (encoded({}), "text", InvalidValue, "The records cannot be decoded"),
        (encoded({"a": 1}) + b"\0", encoded({}), InvalidValue, "The registers cannot be decoded"),
        (encoded({"a": 1, "b": b"\xcc\x01"}), encoded({}), InvalidValue, "'b' is not in canonical form"),
        (
            encoded({"a": 1}),
            encoded({"b": msgpack.packb({"y": 1, "x": 2})}),
            InvalidValue,
            "'b'.*not in canonical form",
        ),
        (encoded({"a": 1}), encoded({"b": 5}), InvalidValue, "'b'.*type int"),
        (encoded({"a": 1}), encoded({"": {"x": 1}}), InvalidKey, ""),
        (encoded({"a": 1}), encoded({"b": {"x\0": 1}}), InvalidKey, ""),
        (encoded({"a": 1, "b": msgpack.packb("x" * (2 << 20))}), encoded({}), ValueTooLarge, ""),
    ],
    ids=range(9),
)
def test_bad_input_is_refused_and_nothing_is_written(node, registers, records, error, message):
    with pytest.raises(error, match=message or None):
        node.bucket("default").write_encoded(registers, records)
    assert not list(node.keys())


def test_it_cannot_be_part_of_a_batch(node):
    with node.batch(), pytest.raises(BatchMisuse, match="a batch itself"):
        node.bucket("default").write_encoded(encoded({"a": 1}), encoded({}))


def test_a_field_that_was_read_as_absent_is_found_once_a_page_has_created_it(node):
    node.lwwregister("other").set(1)
    node._store.checkpoint()
    with node._store.lock:
        assert node._store.core.named["default"].get(b"item\0mx\0l") is None
    node.bucket("default").write_encoded(encoded({}), encoded({"item": {"x": 1}}))
    node._store.checkpoint()
    with node._store.lock:
        assert node._store.core.named["default"].get(b"item\0mx\0l") is not None
