"""The routines of native/hub_mysql.pxi give what the parsers of the columns give, or leave the bytes to them."""

import random
import struct
import zlib
from contextlib import suppress
from datetime import date, timedelta
from types import SimpleNamespace

import pytest

from crdtsync.hub._native import mysql_log_events, mysql_result_rows
from crdtsync.hub.connectors.mysql import binlog, results, rows, tables, values
from crdtsync.hub.connectors.mysql.charsets import Charsets
from crdtsync.hub.connectors.mysql.row_events import BODY_AT, PLAIN, RowReader
from crdtsync.hub.connectors.mysql.rows import compiled_columns
from crdtsync.hub.connectors.mysql.table_maps import LoggedColumn, Type
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.packed import PackedEvent
from tests.hub.connectors.mysql.support import ITEMS, flow, scan
from tests.hub.connectors.mysql.test_values import OF_MARIADB, OF_MYSQL, VALUES, exactly

LOGGED = [
    *(LoggedColumn(kind, b"", unsigned=sign) for kind in (Type.TINY, Type.INT24, Type.LONGLONG) for sign in (0, 1)),
    *(LoggedColumn(Type.NEWDECIMAL, bytes(digits)) for digits in [(1, 0), (2, 2), (10, 2), (9, 9), (18, 9), (65, 30)]),
    *(LoggedColumn(kind, bytes([digits])) for kind in (Type.DATETIME2, Type.TIMESTAMP2) for digits in (0, 1, 3, 6)),
    LoggedColumn(Type.DATE, b""),
    LoggedColumn(Type.VARCHAR, b"\x10\0", collation=45),
    LoggedColumn(Type.BLOB, b"\2", collation=45),
]
PRINTED = {
    "int": ["0", "-7", "007", "999999999999999999", "18446744073709551615", "-9223372036854775808"],
    "decimal": ["0", "-0.00", "0012.50", "0.000001", "0.0000001", "0.0000010", "0.0000000", "-10.0000000"],
    "date": ["2024-02-29", "2023-02-29", "1900-02-29", "0000-01-01", "2024-00-31", "2024-08-31"],
    "datetime": ["2024-01-31 23:59:59", "2024-04-30 00:00:00.000", "0001-01-01 00:00:00.5"],
    "timestamp": ["2038-01-19 03:14:07.000001", "0000-00-00 00:00:00"],
}


def reader_of(*columns, compared=()):
    charsets = Charsets(None)
    charsets._collations = {45: "utf8mb4"}
    named = [LoggedColumn(c.type, c.meta, f"c{n}", c.unsigned, c.collation) for n, c in enumerate(columns)]
    return RowReader(named, None, charsets, {}, compared)


def event_of(body, *, is_update=False):
    """Of a table with at most eight columns."""
    return bytes([0, 0, 0, 0, PLAIN + is_update]).ljust(BODY_AT + 1, b"\0") + b"\xff" * (1 + is_update) + body


def takes_alike(reader, event):
    """Whether the compiled routine takes the event."""
    packed = reader.packed_rows(event)
    assert packed is None or packed == [codec.pack(row) for _, row in reader.rows(event)], event.hex()
    return packed is not None


def packet(payload, number=0):
    return struct.pack("<I", len(payload) | number << 24) + payload


@pytest.mark.parametrize("column", LOGGED, ids=lambda column: f"{column.type.name}-{column.meta.hex()}")
def test_any_bytes_in_the_log(column):
    reader, chance, taken = reader_of(column), random.Random(1), 0
    cell = reader._cells[0]
    for _ in range(400):
        size = cell.size or chance.randrange(5)
        filler = chance.choice([0, 0xFF])
        raw = bytes(chance.choice([filler, filler, filler, 1, 0x41, chance.randrange(256)]) for _ in range(size))
        if raw and chance.random() < 0.7:
            raw = bytes([chance.choice([0x7F, 0x80, 0x99])]) + raw[1:]
        body = b"\0" + size.to_bytes(cell.prefix, "little") + raw if cell.prefix else b"\0" + raw
        taken += takes_alike(reader, event_of(body + b"\1"))
        assert reader.packed_rows(event_of(body[:-1])) is None
    assert taken > 50


def test_a_datetime_whose_comment_says_that_it_is_in_utc():
    column = tables.Column(True, False, "at", "datetime", "datetime(6)", None, "", *[None] * 4, 6, tables.HOLDS_UTC)
    logged = LoggedColumn(Type.DATETIME2, b"\6", "at")
    reader = RowReader([logged], SimpleNamespace(columns={"at": column}), Charsets(None), {}, ())
    event = event_of(bytes.fromhex("00 99b8c43105 00ea60"))
    assert takes_alike(reader, event)
    assert [row["at"].isoformat() for _, row in reader.rows(event)] == ["2026-01-02T03:04:05.060000+00:00"]


def test_every_day_of_a_time_stamp():
    body = b"".join(b"\0" + (day * 86_400 + day).to_bytes(4) for day in range(2**32 // 86_401))
    assert takes_alike(reader_of(LoggedColumn(Type.TIMESTAMP2, b"\0")), event_of(body))


def test_an_update_of_a_compared_column_is_left_to_the_parsers():
    reader = reader_of(*[LoggedColumn(Type.TINY, b"")] * 2, compared={"c0"})
    assert takes_alike(reader, event_of(bytes([0, 1, 2, 2, 1]), is_update=True))
    assert not takes_alike(reader, event_of(bytes([0, 1, 2, 0, 3, 2]), is_update=True))
    assert not takes_alike(reader, event_of(bytes([0, 1, 2, 1, 2]), is_update=True))


@pytest.mark.parametrize("kind", PRINTED)
def test_any_text_in_a_result(kind):
    parse, chance = values.PARSERS[kind], random.Random(1)
    columns = compiled_columns([("c", parse, values.FORMS[kind], 0, 0, 0, 0)])
    texts = [*PRINTED[kind], *(str(date(2000, 1, 1) + timedelta(day)) for day in range(366) if kind == "date")]
    for text in texts:
        assert columns.packed([text.encode()]) == codec.pack({"c": parse(text.encode())})
    for text in chance.choices(PRINTED[kind], k=1000):
        at = chance.randrange(len(text))
        raw = (text[:at] + chance.choice("0369-.: x") + chance.choice(["", text[at:], text[at + 1 :]])).encode()
        with suppress(ArithmeticError):  # of the parser, for what is no decimal
            assert (packed := columns.packed([raw])) is None or packed == codec.pack({"c": parse(raw)}), raw


def test_only_whole_and_ordinary_packets_are_taken():
    row, cut_rows = b"\1a\xfb\xfc\0\1" + b"x" * 256, mysql_result_rows
    data = packet(row, 255) + packet(row, 0)
    assert cut_rows(data, 3, 255) == ([(b"a", None, b"x" * 256)] * 2, len(data))
    assert {cut_rows(data[:size], 3, 255)[1] for size in range(len(data))} == {0, len(data) // 2}
    for other in packet(row, 2), packet(b"\xfe\0\0\2\0", 1), packet(b"\xff\1\1", 1), packet(row[:-1], 1):
        assert cut_rows(data + other, 3, 255)[1] == len(data)

    event, cut_events = event_of(b"rows"), mysql_log_events
    data = packet(b"\0" + event + struct.pack("<I", zlib.crc32(event)))
    assert cut_events(data * 3, len(data), zlib.crc32) == ([event] * 2, 3 * len(data))
    assert cut_events(data, 0, None) == ([data[5:]], len(data))
    for other in [*(data[:size] for size in range(len(data))), data.replace(b"rows", b"rowz"), packet(b"\xff" * 40)]:
        assert cut_events(data + other, 0, zlib.crc32) == ([event], len(data))


def test_the_events_of_a_server_are_the_same_if_the_routines_decline_them(site, monkeypatch):
    types = VALUES | (OF_MARIADB if site.is_mariadb else OF_MYSQL)
    definitions = ", ".join(f"c{number} {kind}" for number, kind in enumerate(types))
    site.run(f"CREATE TABLE kinds (id int PRIMARY KEY, {definitions}, n int); {ITEMS}")
    flows = flow("kinds") + flow("items")
    position = site.follow(flows).position
    for number in range(4):
        literals = [pairs[number % len(pairs)][0].replace("70000", "700") for pairs in types.values()]
        site.run(f"SET sql_mode = ''; INSERT INTO kinds VALUES ({number}, {', '.join(literals)}, NULL)")
    site.run("UPDATE kinds SET n = id; DELETE FROM kinds WHERE id = 0")
    site.run(f"INSERT INTO items VALUES {', '.join(f'({n}, REPEAT({n % 10}, {n % 20}), {-n})' for n in range(1500))}")

    def read():
        connector = site.connector(flows)
        return site.follow(flows, position).read() + scan(connector) + scan(connector, 1)

    packed = read()
    assert [type(event) for event in packed] == [PackedEvent] * 3012
    monkeypatch.setattr(binlog, "mysql_log_events", lambda data, at, checksum: ([], at))
    monkeypatch.setattr(results, "mysql_result_rows", lambda *_: ([], 0))
    monkeypatch.setattr(rows, "MySQLColumns", lambda *_: None)
    for ours, reference in zip(packed, read(), strict=True):
        assert type(reference) is not PackedEvent and exactly(ours.data) == exactly(reference.data)
        ours.time = reference.time  # its fraction is that of the arrival
        assert ours == reference
