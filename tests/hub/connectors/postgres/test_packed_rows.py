"""A scanned row that is packed from the server's text has the bytes of the same row, parsed and then packed."""

import pytest

from crdtsync.hub._native import packed_events, parse_row
from crdtsync.hub.connector import Event
from crdtsync.hub.connectors.postgres import values
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.packed import PackedEvent, event_row

STAMPS = ["2024-02-29 03:04:05", "0001-01-01 00:00:00.5", "9999-12-31 23:59:59.999999", "2024-01-01 00:00:00.000120"]
TEXTS = {  # by the type's OID
    16: ["t", "f"],
    20: ["0", "-1", "127", "9223372036854775807", "-9223372036854775808"],
    25: ["", "é", "x" * 40],
    701: ["1.5", "NaN", "-Infinity", "1e+300"],
    1082: ["2024-02-29", "0001-01-01", "0001-01-01 BC", "10000-01-01", "infinity"],
    1114: [*STAMPS, "0001-01-01 00:00:00 BC", "10000-01-01 00:00:00", "-infinity"],
    1184: [stamp + zone for stamp in STAMPS for zone in ("+00", "+05:30", "-03", "+00 BC")],
    1700: ["0", "0.00", "-12.50", "0.000001", "0.0000001", "-0.00000012", "0.0000000", "1" * 300, "NaN", "-Infinity"],
    2950: ["00112233-4455-6677-8899-aabbccddeeff"],
    3802: ['{"a": [1, 2.5, null]}', "null", "1e400"],
}


def scanned(columns, rows):
    return packed_events("t", columns, rows, 7, PackedEvent)


@pytest.mark.parametrize("oid", TEXTS)
def test_a_packed_row_has_the_bytes_of_the_parsed_one(oid):
    columns, rows = [("a", values.PARSERS.get(oid)), ("b", None)], [(text, None) for text in TEXTS[oid]]
    packed = [event_row(event)[1] for event in scanned(columns, rows)]
    assert packed == [codec.pack(parse_row(columns, row)) for row in rows]


@pytest.mark.parametrize("text", ["\udcff", "x" * 70_000], ids=["not Unicode", "large"])
def test_a_row_that_is_not_packed_is_an_ordinary_event(text):
    (event,) = scanned([("a", None)], [[text]])
    assert (type(event), event) == (Event, Event("t", {"a": text}, version=7, current=True))
