"""The decoder of PostgreSQL's replication stream.  No server runs."""

import json
import struct
from datetime import UTC, datetime
from decimal import Decimal
from itertools import pairwise
from types import SimpleNamespace
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crdtsync.hub._native import parse_row, read_events
from crdtsync.hub.connector import Event
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.packed import PackedEvent
from crdtsync.hub.spec import Flow
from tests import laws

pytest.importorskip("psycopg2")

from crdtsync.hub.connectors.postgres import pgoutput, values
from crdtsync.hub.connectors.postgres.relations import Relation
from crdtsync.hub.connectors.postgres.rows import NUMBER_MAX, Source
from crdtsync.hub.connectors.postgres.settings import Options

TABLE = 40_000
TYPES = {"id": 20, "name": 25, "price": 1700, "at": 1184, "token": 2950, "active": 16}
UNCHANGED = object()  # a TOAST value that the stream leaves out
ROW = ("7", "Hat é", "1.50", "2024-02-29 01:02:03.45+00", str(UUID(int=7)), "t")


def cells(texts):
    return st.one_of(texts, texts, st.sampled_from([None, UNCHANGED]))


ROWS = st.tuples(
    cells(st.integers(-2, 2).map(str) | st.integers(-(2**63), 2**63).map(str) | st.sampled_from(["", "1x", "007"])),
    cells(st.text()),
    cells(st.decimals(allow_nan=False).map(str) | st.sampled_from(["NaN", ""])),
    cells(st.datetimes().map(lambda moment: f"{moment}+00") | st.just("infinity")),
    cells(st.uuids().map(str) | st.text("0af-G", min_size=36, max_size=36)),
    cells(st.sampled_from("tf")),
)


def row(texts):
    packed = struct.pack(">H", len(texts))
    for text in texts:
        if text is None or text is UNCHANGED:
            packed += b"n" if text is None else b"u"
        else:
            packed += b"t" + struct.pack(">I", len(text.encode())) + text.encode()
    return packed


def change(kind, texts, table=TABLE):
    return kind + struct.pack(">I", table) + b"N" + row(texts)


def with_old_row(kind, form, old, new):
    return kind + struct.pack(">I", TABLE) + form + row(old) + (b"N" + row(new) if kind == b"U" else b"")


def begin(number, lsn=1000):
    return b"B" + struct.pack(">QqI", lsn, 5_000_000, number)


def commit(lsn):
    return b"C\0" + struct.pack(">QQq", 0, lsn, 0)


def mark(content):
    text = json.dumps(content).encode()
    return b"M\1" + bytes(8) + b"crdtsync:slot\0" + struct.pack(">I", len(text)) + text


MESSAGES = st.one_of(
    st.builds(change, st.sampled_from([b"I", b"U"]), ROWS, st.sampled_from([TABLE, TABLE, 1])),
    st.builds(with_old_row, st.sampled_from([b"U", b"D"]), st.sampled_from([b"K", b"O"]), ROWS, ROWS),
    st.builds(lambda old, new: with_old_row(b"U", b"O", old, (old[0], *new[1:])), ROWS, ROWS),
    st.builds(begin, st.integers(0, 2**32 - 1), st.integers(0, 2**50)),
    st.just(mark([TABLE, ["id"], [["1"], ["-2"]]])),
)


def decoder_of_items(encoding="", identity=("id",), lsn_offset=0):
    """A decoder that knows the table `items`."""
    flow = Flow("erp", "item", "in", resource="items", options=Options())
    table = Relation("public", "items", "items", "items", "items", {}, [], TABLE, False, True, list(identity), False)
    relation = b"R" + struct.pack(">I", TABLE) + b"public\0items\0d" + struct.pack(">H", len(TYPES))
    for name, oid in TYPES.items():
        relation += bytes([name in identity]) + name.encode() + b"\0" + struct.pack(">Ii", oid, -1)
    decoder = pgoutput.Decoder("slot", lsn_offset, values.PARSERS.get)
    decoder.codec = encoding
    decoder.sources = [Source("items", table, [flow])]
    decoder.sources[0].counters = ["price"]
    decoder.feed(relation)
    return decoder


def received(payload, at=2):
    return payload and SimpleNamespace(payload=payload, data_size=len(payload), data_start=at)


def decode(encoding, messages, identity=("id",)):
    """The events of messages about the table `items`."""
    decoder, unread = decoder_of_items(encoding, identity), map(received, messages)
    pgoutput.read_page(lambda: next(unread, None), lambda: False, decoder, 1, 0, (10**6, 10**6, 10**9))
    return decoder.events


# With an encoding, the server sends text as it is stored, and no change is decoded by a compiled routine.
AS_STORED = "utf-8"
each_encoding = pytest.mark.parametrize("encoding", ["", AS_STORED], ids=["converted", "as stored"])


@each_encoding
def test_a_row_has_the_types_of_its_columns(encoding):
    odd = ("1x", None, "NaN", "infinity", "G" * 36, UNCHANGED)
    usual, unusual = decode(encoding, [begin(9), change(b"I", ROW), change(b"U", odd)])
    at = datetime(2024, 2, 29, 1, 2, 3, 450_000, UTC)
    expected = {"id": 7, "name": "Hat é", "price": Decimal("1.50"), "at": at, "token": UUID(int=7), "active": True}
    assert repr(usual.data) == repr(expected)
    assert unusual.data == {"id": "1x", "name": None, "price": "NaN", "at": "infinity", "token": "G" * 36}
    assert (usual.type, usual.transaction, usual.time, usual.version) == ("insert", "9", 946_684_805, 1000 * 4096 + 1)


def test_stored_text_is_read_in_the_encoding_of_the_database():
    message = change(b"I", ("7", "abc", *ROW[2:])).replace(b"abc", b"\xe9\x80\x81")
    (event,) = decode("cp1252", [begin(1), message])
    assert event.data["name"] == "é€\udc81"


@settings(max_examples=laws.cases(150), deadline=None)
@given(st.lists(MESSAGES, max_size=6), st.sampled_from([("id",), ("id",), ("name",)]))
def test_converted_and_stored_text_give_the_same_events(messages, identity):
    converted, stored = (decode(encoding, [begin(1), *messages], identity) for encoding in ("", AS_STORED))
    assert repr(converted) == repr(stored)


@settings(max_examples=laws.cases(150), deadline=None)
@given(ROWS | st.just(ROW))
def test_a_whole_row_stays_packed_in_the_bytes_of_the_codec(cells):
    (converted,), (stored,) = (decode(encoding, [begin(1), change(b"U", cells)]) for encoding in ("", AS_STORED))
    assert type(converted) is (Event if UNCHANGED in cells else PackedEvent)
    if type(converted) is PackedEvent:
        assert vars(Event)["data"].__get__(converted) == codec.pack(stored.data)


@settings(max_examples=laws.cases(150), deadline=None)
@given(ROWS)
def test_a_query_and_the_log_give_the_same_row(cells):
    texts = [None if cell is UNCHANGED else cell for cell in cells]
    columns = [(name, values.PARSERS.get(oid)) for name, oid in TYPES.items()]
    (logged,) = decode(AS_STORED, [begin(1), change(b"I", texts)])
    assert repr(parse_row(columns, texts)) == repr(logged.data)
    with pytest.raises(ValueError):
        parse_row(columns, texts[:-1])


@settings(max_examples=laws.cases(150), deadline=None)
@given(st.uuids().map(str) | st.text("0af-G", min_size=36, max_size=36), st.decimals(allow_nan=False))
def test_uuids_and_numbers_are_parsed_as_by_the_standard_library(text, number):
    assert laws.outcome(values.PARSERS[TYPES["token"]], text) == laws.outcome(UUID, text)
    assert repr(values.PARSERS[values.NUMERIC](str(number))) == repr(number if number.is_finite() else str(number))


def test_the_row_of_an_own_write_is_parsed_when_it_is_read():
    columns = [(name, values.PARSERS.get(oid)) for name, oid in TYPES.items()]
    packed, parsed = (read_events("items", columns, [ROW], 5, True, kind) for kind in (PackedEvent, Event))
    assert type(packed[0]) is PackedEvent and packed == parsed


def test_damaged_bytes_have_the_same_outcome_unless_they_are_no_text():
    def outcome(encoding, message):
        try:
            return repr(decode(encoding, [begin(1), message]))
        except (ValueError, ArithmeticError, struct.error) as error:
            return type(error)

    message = change(b"I", ROW)
    for at in range(len(message)):
        for byte in b"\0\xfft":
            damaged = message[:at] + bytes([byte]) + message[at + 1 :]
            assert outcome("", damaged) in (UnicodeDecodeError, outcome(AS_STORED, damaged))


@pytest.mark.parametrize("message", [begin(1)[:-1], commit(1)[:-1]], ids=["BEGIN", "COMMIT"])
def test_a_boundary_that_is_cut_off_is_refused(message):
    with pytest.raises(ValueError, match="wrong size"):
        decode("", [message])


@each_encoding
def test_a_row_that_is_cut_off_is_refused(encoding):
    for message in (change(b"I", ROW), with_old_row(b"U", b"O", ROW, ROW)):
        for end in range(6, len(message)):
            with pytest.raises(ValueError, match="cut off"):
                decode(encoding, [begin(1), message[:end]])


@each_encoding
def test_the_events_of_a_transaction_share_its_id(encoding):
    messages = [begin(731), change(b"I", ROW), with_old_row(b"D", b"K", ROW, ()), change(b"I", ROW)]
    *first, second = decode(encoding, [*messages, begin(2**32 - 1), change(b"U", ROW)])
    assert [event.transaction for event in (*first, second)] == ["731", "731", "731", "4294967295"]
    assert first[0].transaction is first[1].transaction


@each_encoding
def test_late_changes_of_a_huge_transaction_share_a_version_and_are_current(encoding):
    *_, before, last, beyond = decode(encoding, [begin(1), *[change(b"I", ROW)] * (NUMBER_MAX + 1)])
    assert before.version + 1 == last.version == beyond.version and beyond.current and not last.current


@each_encoding
@pytest.mark.parametrize(
    ("content", "own"),
    [
        ([TABLE, ["id"], [["8"], ["07"]]], True),
        ([TABLE, ["id"], [["8"]]], False),
        ([TABLE, ["id"], []], False),
        ([TABLE + 1, ["id"], [["7"]]], False),
        ([TABLE, ["id", "price"], [["7", "1.50"]]], True),
        ([TABLE, ["id", "price"], [["7", "1.51"], ["8", "1.50"]]], False),
        ([TABLE, ["token"], [[UUID(int=7).hex]]], True),
        ([TABLE, ["absent"], [["x"]]], True),
        ([TABLE, ["price"], [["1x1"]]], False),
        ([TABLE, "id", 7], False),
        ("not a mark", False),
    ],
)
def test_a_mark_covers_its_keys_until_the_transaction_ends(encoding, content, own):
    events = decode(encoding, [begin(1), mark(content), change(b"I", ROW), begin(2), change(b"U", ROW)])
    assert [event.own for event in events] == [own, False]


def pages(encoding, stream, stored, limits):
    """The decoder's state after each page.  In `stream`, a payload of None stands for a moment without a message."""
    unread, states = [received(payload, at) for payload, at in stream], []
    decoder = decoder_of_items(encoding, lsn_offset=7)

    def waits():
        return bool(unread) and decoder.in_transaction

    while unread:
        sync_can_wait = pgoutput.read_page(lambda: unread.pop(0) if unread else None, waits, decoder, 1, stored, limits)
        states.append(
            (list(map(repr, decoder.events)), decoder.lsn, decoder.in_transaction, len(unread), sync_can_wait)
        )
        decoder.events = []
    return states


@settings(max_examples=laws.cases(150), deadline=None)
@given(
    st.lists(st.tuples(MESSAGES | st.none() | st.builds(commit, st.integers(0, 2**50)), st.integers(0, 3)), max_size=8),
    st.sampled_from([0, 1000, 2**50, None]),
    st.tuples(st.integers(1, 12), st.integers(1, 4), st.sampled_from([100, 10_000])),
)
def test_pages_keep_their_limits_and_together_have_all_events(stream, stored, limits):
    marked = [begin(1), mark([TABLE, ["id"], [["7"]]]), *(change(b"I", (key, *ROW[1:])) for key in "787")]
    stream = [(payload, 2) for payload in marked] + stream
    found, (messages_max, events_max, _) = pages("", stream, stored, limits), limits
    assert found == pages(AS_STORED, stream, stored, limits)
    ((events, *state, _),) = pages("", [(each, 2) for each, _ in stream if each], 0, (100, 100, 10**9))
    assert [event for page, *_ in found for event in page] == events and list(found[-1][1:4]) == state
    assert all(len(page) <= events_max for page, *_ in found)
    assert all(before - after <= messages_max for before, after in pairwise([len(stream), *(p[3] for p in found)]))


@each_encoding
def test_the_position_follows_the_transactions_and_a_page_ends_at_its_size(encoding):
    stream = [(each, 2) for each in (begin(1, 500), change(b"I", ROW), commit(600), begin(2, 550), commit(700))]
    positions = [(lsn, is_open) for _, lsn, is_open, *_ in pages(encoding, stream, 0, (100, 100, 1))]
    assert positions == [(500, True), (500, True), (600, False), (600, True), (700, False)]


@each_encoding
@pytest.mark.parametrize(
    ("starts", "stored", "first_page"),
    [
        ([2, 2, 2, 2], 1000, (1, True)),
        ([2, 2, 1, 2], 1000, (1, False)),  # full, but psycopg2 could confirm it at the next read
        ([1, 2, 2, 2], 1000, (1, True)),
        ([1, 2, 2, 2], None, (3, False)),  # the same for an earlier page
        ([2, 2], None, (0, False)),  # not full
    ],
)
def test_a_page_waits_for_the_disk_after_a_message_at_a_confirmed_lsn(encoding, starts, stored, first_page):
    stream = list(zip([begin(1), *[change(b"I", ROW)] * 3], starts, strict=False))
    (*_, unread, sync_can_wait), *_ = pages(encoding, stream, stored, (100, 2, 10_000))
    assert (unread, sync_can_wait) == first_page
