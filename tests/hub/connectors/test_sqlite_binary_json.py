"""A column that is declared JSON can hold its documents as BLOBs."""

import random

import pytest

from crdtsync.hub.connectors.sqlite.binary_json import document_in
from crdtsync.hub.kit import jsontext
from tests.hub.whole_databases.conftest import connect, database
from tests.hub.whole_databases.copying import is_in_step
from tests.hub.whole_databases.databases import has

__all__ = ["connect", "database"]

# What `hex(x)` and `json(x)` return in SQLite 3.54.
SAMPLES = {
    "4C17611331": '{"a":1}',
    "00": "null",
    "BB0B0C5B13312B1332010200": "[[],{},[1,[2]],true,false,null]",
    "45312E3530": "1.50",
    "C3173132333435363738393031323334353637383930313233": "12345678901234567890123",
    "CC44176144307831461762442D3078611763262E35176426352E1765562D2E356533176613311767262E35176846312E653217695539653939"
    "39176A652D3965393939176B00": (
        '{"a":31,"b":-10,"c":0.5,"d":5.0,"e":-0.5e3,"f":1,"g":0.5,"h":1.0e2,"i":9e999,"j":-9e999,"k":null}'
    ),
    "CB22C91269745C277320227822205C7834315C765C30C80C5C75303065395C6E5C22C3A9": (
        r"""["it's \"x\" \u0041\u000b\u0000","\u00e9\n\"é"]"""
    ),
    "69615C0A620963": r'"ab\tc"',
    "BC1A6135312E351A622A7822": r'{"a":1.5,"b":"x\""}',
    "D7012C" + "78" * 300: f'"{"x" * 300}"',
}


@pytest.mark.parametrize("spelled", SAMPLES, ids=lambda spelled: spelled[:10])
def test_binary_json_is_read_as_sqlite_reads_it(spelled):
    assert document_in(bytes.fromhex(spelled)) == SAMPLES[spelled]


@pytest.mark.parametrize(
    "spelled", ["", "0D", "1100", "0000", "2C1761", "4C13311331", "1378", "1722", "2B2331", "17FF"]
)
def test_other_bytes_are_no_document(spelled):
    assert document_in(bytes.fromhex(spelled)) is None


def test_a_damaged_blob_gives_a_document_or_none():
    chance = random.Random(1)
    for blob in map(bytearray.fromhex, [*SAMPLES] * 200):
        blob[chance.randrange(len(blob))] = chance.randrange(256)
        if (text := document_in(bytes(blob))) is not None:
            jsontext.loads(text)


def test_a_document_may_nest_deeper_than_python_recurses():
    blob = b""
    for _ in range(1000):
        blob = b"\xdb" + len(blob).to_bytes(2) + blob
    assert document_in(blob) == "[" * 1000 + "]" * 1000


@pytest.mark.parametrize(
    "kind", ["sqlite", *(pytest.param(k, marks=pytest.mark.long) for k in ("postgres", "mariadb"))]
)
def test_the_copy_gets_the_documents_and_the_source_keeps_its_blobs(database, connect, kind):
    source, target = database("sqlite", "office"), database(kind)
    source.run("CREATE TABLE note (name varchar(9) PRIMARY KEY, body json, n int)", "CREATE TABLE log (body json)")
    source.run("INSERT INTO note VALUES ('binary', x'4C17611331', 0), ('text', CAST('[1,2]' AS BLOB), 0)")
    source.run("INSERT INTO log VALUES (x'4C17611331'), (x'4C17611331')")
    running = connect(source, target, options=["--two-way"])
    text = "replace(CAST(body AS char(99)), ' ', '')"
    has(target, f"SELECT {text} FROM note ORDER BY name", [('{"a":1}',), ("[1,2]",)])
    has(target, f"SELECT {text} FROM log", [('{"a":1}',)] * 2)

    target.run("UPDATE note SET n = 1", "DELETE FROM log")
    has(source, "SELECT body, n FROM note ORDER BY name", [(bytes.fromhex("4C17611331"), 1), (b"[1,2]", 1)])
    has(source, "SELECT * FROM log", [])
    source.run("UPDATE note SET body = x'2B1337'")
    has(target, f"SELECT DISTINCT {text} FROM note", [("[7]",)])
    assert is_in_step(running)


def test_a_blob_that_is_no_document_reaches_another_file_unchanged(database, connect):
    source, target = database("sqlite", "office"), database("sqlite")
    source.run("CREATE TABLE note (name text PRIMARY KEY, body json)", "INSERT INTO note VALUES ('odd', x'FFFE')")
    running = connect(source, target)
    has(target, "SELECT body FROM note", [(b"\xff\xfe",)])
    assert is_in_step(running)
