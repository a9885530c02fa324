"""The decoder of PostgreSQL's replication stream: the compiled routines against their references.  No server runs."""

import json
import struct
from types import SimpleNamespace
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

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


def use(patch, implementation):
    """Make the decoder use one implementation, and return its parsers."""
    if implementation == "pure":
        patch.setattr(pgoutput, "simple_change", None)
        patch.setattr(pgoutput, "read_tuple", pgoutput.reference_read_tuple)
        return values.PARSERS | {1700: values.parse_numeric, 2950: UUID}
    from crdtsync.hub import _native

    patch.setattr(pgoutput, "simple_change", _native.simple_change)
    patch.setattr(pgoutput, "read_tuple", _native.read_tuple)
    return values.PARSERS | {1700: _native.parse_numeric, 2950: _native.parse_uuid}


def decoder_of_items(parsers, identity=("id",), lsn_offset=0):
    """A decoder that knows the table `items`."""
    flow = Flow("erp", "item", "in", resource="items", options=Options())
    table = Relation("public", "items", "items", "items", "items", {}, [], TABLE, False, True, list(identity), False)
    relation = b"R" + struct.pack(">I", TABLE) + b"public\0items\0d" + struct.pack(">H", len(TYPES))
    for name, oid in TYPES.items():
        relation += bytes([name in identity]) + name.encode() + b"\0" + struct.pack(">Ii", oid, -1)
    decoder = pgoutput.Decoder("slot", lsn_offset, parsers.get)
    decoder.sources = [Source("items", table, [flow])]
    decoder.sources[0].counters = ["price"]
    decoder.feed(relation)
    return decoder


def decode(implementation, messages, identity=("id",)):
    """The events of messages about the table `items`."""
    with pytest.MonkeyPatch.context() as patch:
        decoder = decoder_of_items(use(patch, implementation), identity)
        for message in messages:
            decoder.feed(message)
    return decoder.events


each_implementation = pytest.mark.parametrize("implementation", laws.implementations())
needs_native = pytest.mark.skipif("native" not in laws.implementations(), reason="this build has no compiled routines")


@needs_native
@settings(max_examples=laws.cases(150), deadline=None)
@given(st.lists(MESSAGES, max_size=6), st.sampled_from([("id",), ("id",), ("name",)]))
def test_compiled_and_reference_decode_alike(messages, identity):
    compiled, reference = (decode(name, [begin(1), *messages], identity) for name in ("native", "pure"))
    assert repr(compiled) == repr(reference)


@needs_native
@settings(max_examples=laws.cases(150), deadline=None)
@given(ROWS | st.just(ROW))
def test_a_whole_row_stays_packed_in_the_bytes_of_the_codec(cells):
    (compiled,), (reference,) = (decode(name, [begin(1), change(b"U", cells)]) for name in ("native", "pure"))
    assert type(compiled) is (Event if UNCHANGED in cells or not PackedEvent.compiled_codec else PackedEvent)
    if type(compiled) is PackedEvent:
        assert vars(Event)["data"].__get__(compiled) == codec.pack(reference.data)


@needs_native
@settings(max_examples=laws.cases(150), deadline=None)
@given(ROWS)
def test_compiled_and_reference_parse_the_rows_of_queries_alike(cells):
    from crdtsync.hub import _native

    texts = [None if cell is UNCHANGED else cell for cell in cells]
    rows = []
    for implementation, parse_row in (("native", _native.parse_row), ("pure", values.reference_parse_row)):
        with pytest.MonkeyPatch.context() as patch:
            parsers = use(patch, implementation)
        columns = [(name, parsers.get(oid)) for name, oid in TYPES.items()]
        rows.append(parse_row(columns, texts))
        with pytest.raises(ValueError):
            parse_row(columns, texts[:-1])
    assert repr(rows[0]) == repr(rows[1]) and rows[0]["token"] == rows[1]["token"]


@needs_native
def test_the_row_of_an_own_write_is_parsed_when_it_is_read():
    from crdtsync.hub import _native

    columns = [(name, values.PARSERS.get(oid)) for name, oid in TYPES.items()]
    packed, parsed = (_native.read_events("items", columns, [ROW], 5, True, kind) for kind in (PackedEvent, Event))
    assert type(packed[0]) is PackedEvent and packed == parsed


@needs_native
def test_damaged_bytes_have_the_same_outcome_in_both():
    def outcome(implementation, message):
        try:
            return repr(decode(implementation, [begin(1), message]))
        except (ValueError, ArithmeticError, struct.error) as error:
            return type(error)

    message = change(b"I", ROW)
    for at in range(len(message)):
        for byte in b"\0\xfft":
            damaged = message[:at] + bytes([byte]) + message[at + 1 :]
            assert outcome("native", damaged) == outcome("pure", damaged)


@each_implementation
def test_a_row_that_is_cut_off_is_refused(implementation):
    for message in (change(b"I", ROW), with_old_row(b"U", b"O", ROW, ROW)):
        for end in range(6, len(message)):
            with pytest.raises(ValueError, match="cut off"):
                decode(implementation, [begin(1), message[:end]])


@each_implementation
def test_the_events_of_a_transaction_share_its_id(implementation):
    messages = [begin(731), change(b"I", ROW), with_old_row(b"D", b"K", ROW, ()), change(b"I", ROW)]
    *first, second = decode(implementation, [*messages, begin(2**32 - 1), change(b"U", ROW)])
    assert [event.transaction for event in (*first, second)] == ["731", "731", "731", "4294967295"]
    assert first[0].transaction is first[1].transaction


@each_implementation
def test_late_changes_of_a_huge_transaction_share_a_version_and_are_current(implementation):
    *_, before, last, beyond = decode(implementation, [begin(1), *[change(b"I", ROW)] * (NUMBER_MAX + 1)])
    assert before.version + 1 == last.version == beyond.version and beyond.current and not last.current


@each_implementation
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
def test_a_mark_covers_its_keys_until_the_transaction_ends(implementation, content, own):
    events = decode(implementation, [begin(1), mark(content), change(b"I", ROW), begin(2), change(b"U", ROW)])
    assert [event.own for event in events] == [own, False]


def pages(implementation, stream, stored, limits):
    """The decoder's state after each page.  In `stream`, a payload of None stands for a moment without a message."""
    unread = [
        payload and SimpleNamespace(payload=payload, data_size=len(payload), data_start=at) for payload, at in stream
    ]
    read_page = pgoutput.reference_read_page if implementation == "pure" else pgoutput.read_page
    states = []
    with pytest.MonkeyPatch.context() as patch:
        decoder = decoder_of_items(use(patch, implementation), lsn_offset=7)

        def waits():
            return bool(unread) and decoder.in_transaction

        while unread:
            sync_can_wait = read_page(lambda: unread.pop(0) if unread else None, waits, decoder, 1, stored, limits)
            states.append((repr(decoder.events), decoder.lsn, decoder.in_transaction, len(unread), sync_can_wait))
            decoder.events = []
    return states


@needs_native
@settings(max_examples=laws.cases(150), deadline=None)
@given(
    st.lists(st.tuples(MESSAGES | st.none() | st.builds(commit, st.integers(0, 2**50)), st.integers(0, 3)), max_size=8),
    st.sampled_from([0, 1000, 2**50, None]),
    st.tuples(st.integers(1, 12), st.integers(1, 4), st.sampled_from([100, 10_000])),
)
def test_compiled_and_reference_end_pages_alike(stream, stored, limits):
    marked = [begin(1), mark([TABLE, ["id"], [["7"]]]), *(change(b"I", (key, *ROW[1:])) for key in "787")]
    stream = [(payload, 2) for payload in marked] + stream
    assert pages("native", stream, stored, limits) == pages("pure", stream, stored, limits)


@each_implementation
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
def test_a_page_waits_for_the_disk_after_a_message_at_a_confirmed_lsn(implementation, starts, stored, first_page):
    stream = list(zip([begin(1), *[change(b"I", ROW)] * 3], starts, strict=False))
    (*_, unread, sync_can_wait), *_ = pages(implementation, stream, stored, (100, 2, 10_000))
    assert (unread, sync_can_wait) == first_page
