"""COPY gives new rows the results of the ordinary statements, and leaves all that it cannot do to those."""

import re
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests import laws
from tests.hub.connectors.test_postgres import db, delete, put  # noqa: F401
from tests.hub.connectors.test_postgres_arrays import COLUMNS, TEXTS, VALUES
from tests.hub.connectors.test_postgres_writer import TYPES
from tests.hub.connectors.test_postgres_writer import VALUES as SAMPLES

pytest.importorskip("psycopg2")

from crdtsync.hub._native import ItemBuilder, NewRows, column_values, is_unread, plain_numbers
from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.postgres import copying, writer
from crdtsync.hub.connectors.postgres.database import Transaction
from crdtsync.hub.connectors.postgres.relations import Column
from crdtsync.hub.kit import codec, packed
from crdtsync.hub.kit.json_null import JSON_NULL, JsonText
from crdtsync.hub.kit.spelling import EMPTY_KEY, joined_key
from crdtsync.hub.mapping.pages import Item, PackedItem
from crdtsync.hub.records.settled import Settled

# ruff: noqa: F811


ITEMS = "CREATE TABLE items (sku text PRIMARY KEY, a int CHECK (a >= 0))"
COPY_COLUMNS = COLUMNS | {
    "part": COLUMNS["id"],
    "at": Column(True, False, "timestamptz", datetime.fromisoformat, True, None),
    "list": replace(COLUMNS["list"], is_plain_array=True),
}
OTHERS = [JSON_NULL, JsonText("[ 1.0 ]"), {"a": "\t\\"}, ["a\\", None, '"'], [[1]], "\t\r\\."]


@pytest.fixture
def copies(monkeypatch):
    """The number of rows in each COPY that has succeeded."""
    counts, copy = [], Transaction.copy

    def counting(self, statement, data):
        copy(self, statement, data)
        counts.append(data.count(b"\n"))

    monkeypatch.setattr(Transaction, "copy", counting)
    return counts


def new(key, **data):
    return replace(put(key, **data), is_new=True)


def new_rows(count=10):
    return [new(f"k{number}", a=number) for number in range(count)]


def item_builder():
    types = Write, Item, packed.PackedWrite, PackedItem
    return ItemBuilder(
        codec.COMPILED, codec.unpack, ("id", "part"), None, lambda name: name != "withheld", types, "undo-", EMPTY_KEY
    )


def packed_writes(keys, rows, correlation=""):
    stored = [Settled(1, 0.0, correlation, True, False, {"withheld": 1, **row}).pack() for row in rows]
    return [item and item.write for item in item_builder().packed_records(keys, stored, "flow", lambda _: "digest")]


def cells_in(text):
    """Read the rows of a COPY in the text format, as the server does."""

    def cell(raw):
        return re.sub(r"\\(.)", lambda match: {"t": "\t", "n": "\n", "r": "\r", "\\": "\\"}[match[1]], raw)

    *lines, rest = text.decode().split("\n")
    assert not rest and b"\r" not in text
    return [[None if raw == "\\N" else cell(raw) for raw in line.split("\t")] for line in lines]


def whole_page(keys, row):
    page = NewRows(item_builder(), "flow", lambda _: "digest")
    assert page.add_rows(dict.fromkeys(keys, Settled(1, 0.0, "", True, False, row).pack()))
    return page


@settings(max_examples=laws.cases(100), deadline=None)
@given(st.data(), st.lists(st.tuples(TEXTS | st.just("a/%2F"), TEXTS), min_size=1, max_size=3))
def test_each_cell_reads_as_the_text_of_its_value(data, keys):
    shapes = st.lists(st.sampled_from(sorted(COPY_COLUMNS.keys() - {"id", "part"})), unique=True, max_size=3)
    names = data.draw(shapes)
    orders = [data.draw(st.permutations(names) | st.just(names) | shapes) for _ in keys]
    rows = [{name: data.draw(VALUES | st.sampled_from(OTHERS)) for name in order} for order in orders]
    plain = [Write("", {"id": id, "part": part}, row, row) for (id, part), row in zip(keys, rows, strict=True)]
    stored = packed_writes(list(map(joined_key, keys)), rows)
    all_names = ("id", "part", *names)
    columns = [None if COPY_COLUMNS[name].generated else COPY_COLUMNS[name] for name in all_names]

    records = [write.data | write.key_data for write in plain]
    written = [(name, column) for name, column in zip(all_names, columns, strict=True) if column is not None]

    def text(writes):
        with suppress(copying._NeedsJson):
            return copying.copy_text(writes, all_names, 2, columns)

    expected = None
    if all(row.keys() == set(names) for row in rows):
        with suppress(copying._NeedsJson):
            expected = [[copying._text(record[name], column) for name, column in written] for record in records]
    assert text(plain) == text(stored)
    assert (text(plain) and cells_in(text(plain))) == expected
    for name in COPY_COLUMNS:
        assert codec.pack(column_values(stored, name)) == codec.pack([each.get(name) for each in records])
    assert {type(write) for write in stored} == {packed.PackedWrite}
    assert [write.key_data for write in stored] == [write.key_data for write in plain]


@pytest.mark.parametrize(
    ("items", "literal"),
    [([], "{}"), ([0, 300], '{"0","300"}'), ([-1], '{"-1"}'), (["\t"], '{"\t"}'), (["a", None], '{"a",NULL}'),
     (["", 'a"\\', "NULL", "{é,}"], r'{"","a\"\\","NULL","{é,}"}'), (["a"] * 20, "{" + '"a",' * 19 + '"a"}')],
)  # fmt: skip
def test_the_text_of_an_array(items, literal):
    names = ("id", "part", "list")
    columns, writes = [COPY_COLUMNS[name] for name in names], packed_writes(["1/2"], [{"list": items}])
    assert cells_in(copying.copy_text(writes, names, 2, columns)) == [["1", "2", literal]]


@pytest.mark.parametrize(
    ("keys", "name", "parts", "numbers"),
    [
        (["1/20", "300/4"], "id", ["1", "300"], [1, 300]),
        (["1/20", "300/4"], "part", ["20", "4"], [20, 4]),
        (["1/0", "2/1"], "part", ["0", "1"], None),
        (["1%2F2/3"], "id", ["1/2"], None),
        (["1%2F2/3"], "part", ["3"], [3]),
        (["/5"], "id", [""], None),
        (["/5"], "part", ["5"], [5]),
        (["5/"], "id", ["5"], [5]),
        (["5/"], "part", [""], None),
    ],
)
def test_the_parts_of_a_pages_keys_are_read_without_making_its_writes(keys, name, parts, numbers):
    page = whole_page(keys, {"a": 1})
    assert (column_values(page, name), plain_numbers(page, name)) == (parts, numbers)
    assert is_unread(page)


def test_an_undo_and_a_key_with_too_few_parts_are_not_packed():
    assert packed_writes(["a/b"], [{}], "undo-1") == packed_writes(["a"], [{}]) == [None]


@pytest.mark.long
def test_copy_stores_and_refuses_the_values_that_a_row_set_does(db, monkeypatch, copies):
    kinds = [*TYPES, "json", "text[]", "char(3)", "interval"]
    columns = ", ".join(f"c{number} {kind}" for number, kind in enumerate(kinds))
    db.run(f"CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE typed (sku text PRIMARY KEY, {columns})")
    connector = db.connector(resource="typed", direction="out")
    samples = [*SAMPLES, *OTHERS, Decimal("1E-7"), datetime(2024, 1, 1, tzinfo=UTC)]
    samples.append(datetime(2024, 1, 1, tzinfo=timezone(timedelta(hours=2))))
    monkeypatch.setattr(writer, "COPY_MIN", 1)

    def outcomes(write):
        db.run("TRUNCATE typed")
        writes = [write(f"{kind} {value!r}", **{f"c{at}": value}) for at, kind in enumerate(kinds) for value in samples]
        with connector.transaction():
            reasons = {each.key: connector.write(connector.flows[0], [each])[0].reason for each in writes}
        return reasons | dict(db.run("SELECT sku, t::text FROM typed t"))

    expected = outcomes(put)
    assert not copies
    differing = {key: found for key, found in outcomes(new).items() if found != expected[key]}
    assert "u0000" in differing.pop("json '\\x00'")  # `json` can hold that, but no row set can carry it
    assert not differing
    assert len(copies) > 0.9 * db.run("SELECT count(*) FROM typed")[0][0]


def test_new_rows_are_copied_beside_updates_and_deletions(db, copies):
    db.run(f"{ITEMS}; INSERT INTO items VALUES ('old', 0), ('gone', 0)")
    results = db.write(put("old", a=99), *new_rows(), delete("gone"), resource="items", direction="out")
    assert {result.status for result in results} == {"ok"} and copies == [10]
    assert db.run("SELECT a FROM items ORDER BY a") == [(a,) for a in (*range(10), 99)]


@pytest.mark.parametrize("key", ["PRIMARY KEY (sku)", "UNIQUE (sku) DEFERRABLE INITIALLY DEFERRED", "CHECK (true)"])
def test_rows_that_exist_or_are_refused_get_their_own_results(db, key):
    db.run(f"CREATE TABLE items (sku text, a int CHECK (a >= 0), {key}); INSERT INTO items VALUES ('k0', 7), ('x', 7)")
    writes = [*new_rows(), new("bad", a=-1), replace(new("x", a=1), only_new=True)]
    connector = db.connector(resource="items", direction="out")
    with connector.transaction():
        results = connector.write(connector.flows[0], writes)
    assert [result.status for result in results] == ["ok"] * 10 + ["rejected", "stale"]
    assert db.run("SELECT * FROM items ORDER BY sku") == [*((f"k{a}", a) for a in range(10)), ("x", 7)]


@pytest.mark.long
@pytest.mark.parametrize(
    "reaction",
    [
        "SELECT 1",
        "CREATE TRIGGER same BEFORE UPDATE ON items FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        "CREATE RULE told AS ON UPDATE TO items DO ALSO NOTIFY items",
    ],
    ids=["plain", "trigger", "rule"],
)
def test_an_update_of_an_existing_row_inserts_none(db, reaction):
    db.run(f"{ITEMS}; INSERT INTO items VALUES ('edited', 7), ('same', 1); {reaction}")
    updates = [replace(put(key, a=1), only_existing=True) for key in ("edited", "gone", "same")]
    results = db.write(*updates, *new_rows(), resource="items")
    assert [result.status for result in results] == ["ok", "stale", *["ok"] * 11] and results[1].event is None
    assert db.run("SELECT * FROM items ORDER BY sku") == [
        ("edited", 1),
        *((f"k{a}", a) for a in range(10)),
        ("same", 1),
    ]


def test_after_a_duplicate_rows_are_looked_up_until_a_batch_is_all_new(db, copies):
    db.run(f"{ITEMS}; INSERT INTO items VALUES ('k0', 7)")
    connector = db.connector(resource="items", direction="out")
    for writes, has_met_rows in (new_rows(), True), (new_rows(20), True), (new_rows(30)[20:], False):
        connector.write(connector.flows[0], writes)
        assert bool(connector.db.has_met_rows) == has_met_rows
    assert copies == [10, 10] and db.run("SELECT count(*), sum(a) FROM items") == [(30, sum(range(30)))]


@pytest.mark.long
def test_a_trigger_that_changes_new_rows_does_not_double_those_that_exist(db, copies):
    db.run(f"""{ITEMS}; INSERT INTO items VALUES ('k0', 7);
               CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS
                   $$BEGIN NEW.sku := NEW.sku || '!'; RETURN NEW; END$$;
               CREATE TRIGGER mark BEFORE INSERT ON items FOR EACH ROW EXECUTE FUNCTION mark()""")
    db.write(*new_rows(), resource="items", direction="out")
    assert copies == [9] and db.run("SELECT * FROM items WHERE sku LIKE 'k0%%'") == [("k0", 0)]


def test_a_table_with_a_rule_gets_inserts(db, copies):
    db.run(f"""{ITEMS}; CREATE TABLE log (a int);
               CREATE RULE log AS ON INSERT TO items DO INSTEAD INSERT INTO log VALUES (NEW.a)""")
    db.write(*new_rows(), resource="items", direction="out")
    assert not copies and db.run("SELECT count(*) FROM log") == [(10,)]


@pytest.mark.parametrize("wants_event", [True, False])
def test_rows_of_a_table_that_is_read_are_copied_if_they_need_no_event(db, copies, wants_event):
    db.run(ITEMS)
    results = db.write(*(replace(write, wants_event=wants_event) for write in new_rows()), resource="items")
    assert copies == ([] if wants_event else [10])
    assert {(result.status, result.event is not None) for result in results} == {("ok", wants_event)}


@settings(max_examples=laws.cases(100), deadline=None)
@given(st.lists(st.integers(-1, 10**20) | st.text("019 ²", min_size=1, max_size=3) | VALUES, max_size=2))
def test_plain_numbers_are_those_that_a_database_would_generate(cells):
    keys, rows = [f"{cell}/x" if type(cell) is int else "07/x" for cell in cells], [{"a": cell} for cell in cells]
    stored, plain = packed_writes(keys, rows), [write.decoded() for write in packed_writes(keys, rows)]
    for name in "id", "part", "a", "absent":
        texts = [str(write.record.get(name)) for write in plain]
        numbers = plain_numbers(stored, name)
        assert numbers == plain_numbers(plain, name)
        assert (numbers is not None) == all(re.fullmatch("[1-9][0-9]{0,18}", text) for text in texts)
        assert numbers is None or list(map(str, numbers)) == texts


def test_arrays_of_a_domain_over_an_array_are_written_as_they_were_read(db):
    db.run("""
        CREATE DOMAIN words AS text[]; CREATE DOMAIN page AS words[]; CREATE DOMAIN moments AS timestamp[];
        CREATE TABLE books (sku text PRIMARY KEY, lines words[], pages page[], times moments[]);
        CREATE TABLE copied (LIKE books INCLUDING ALL);
        INSERT INTO books (sku, lines) VALUES
            ('even', '{"{a,b}","{c,d}"}'), ('empty', '{}'), ('inner rows', '{"{{a},{b}}"}'),
            ('outer rows', '{{"{a}"},{"{b}"}}'), ('bounds', '{"[0:0]={a}"}'),
            ('odd', '{"{\\"a\\\\\\"\\",NULL,\\"NULL\\"}",NULL,"{}"}');
        INSERT INTO books (sku, pages) VALUES ('deep', '{"{\\"{a,b}\\",\\"{c}\\"}"}');
        INSERT INTO books (sku, times) VALUES ('typed', '{"{2026-01-02,infinity}"}')""")
    reader = db.connector(resource="books", direction="out")
    rows = {event.data.pop("sku"): event.data for page in reader.scan(reader.flows[0], None) for event in page.events}
    assert rows["even"]["lines"] == [["a", "b"], ["c", "d"]]
    results = db.write(*(new(key, **data) for key, data in rows.items()), resource="copied", direction="out")
    assert [result.reason for result in results] == [""] * 8
    assert db.run("SELECT t::text FROM copied t ORDER BY sku") == db.run("SELECT t::text FROM books t ORDER BY sku")


@pytest.mark.parametrize("has_primary_key", [True, False])
def test_keys_that_ignore_case_are_copied_if_the_table_refuses_similar_ones(db, copies, has_primary_key):
    key = "PRIMARY KEY" if has_primary_key else ""
    db.run(f"""CREATE EXTENSION citext; CREATE TABLE items (sku citext {key}, a int);
               CREATE UNIQUE INDEX ON items (sku text_ops)""")
    assert {result.status for result in db.write(*new_rows(), resource="items", direction="out")} == {"ok"}
    results = db.write(
        new("K1", a=7), *(new(f"other{number}", a=8) for number in range(9)), resource="items", direction="out"
    )
    assert [result.status for result in results] == ["rejected"] + ["ok"] * 9
    assert copies == ([10] if has_primary_key else [])
    assert db.run("SELECT sku::text, a FROM items WHERE sku = 'k1'") == [("k1", 1)]


def test_a_transaction_describes_a_table_once_and_the_next_sees_a_migration(db, monkeypatch):
    db.run("CREATE TABLE items (sku bigserial PRIMARY KEY, a int)")
    connector, asked = db.connector(resource="items", direction="out"), []
    prepared = connector.db.prepared
    monkeypatch.setattr(connector.db, "prepared", lambda name, *rest: asked.append(name) or prepared(name, *rest))
    with connector.transaction():
        for key in "50", "20", "90", "70":
            assert connector.write(connector.flows[0], [new(key, a=1)])[0].status == "ok"
    assert sorted(asked) == ["crdtsync_sequences", "crdtsync_table"]
    assert db.run("SELECT nextval('items_sku_seq')") == [(91,)]
    db.run("ALTER TABLE items ADD b int; ALTER SEQUENCE items_sku_seq RESTART")
    with connector.transaction():
        assert connector.write(connector.flows[0], [new("60", b=2)])[0].status == "ok"
    assert db.run("SELECT b, nextval('items_sku_seq') FROM items WHERE sku = 60") == [(2, 61)]
