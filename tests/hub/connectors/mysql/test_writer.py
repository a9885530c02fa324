"""Writes, the tables that the hub creates, and local ids."""

from dataclasses import replace
from datetime import datetime

import pytest

from crdtsync.hub import Unavailable, Write
from crdtsync.hub.connectors.mysql import queries
from crdtsync.hub.connectors.mysql.reader import Reader
from crdtsync.hub.kit.catalogue import Column, ForeignKey, TableDefinition
from tests.hub.connectors.mysql.support import ITEMS, deletion, flow, put, scan


def writer(site, resource="items", direction="out", **options):
    connector = site.connector(flow(resource, direction, **options))
    return lambda *writes: connector.write(connector.flows[0], writes)


def outcomes(results):
    return ["curable" if result.curable else result.status for result in results]


def rename(old, new):
    return Write(new, {"id": new}, {}, {}, previous={"id": old})


def test_a_unique_value_never_leads_to_another_row(site):
    site.run("CREATE TABLE items (id int PRIMARY KEY, email varchar(20) UNIQUE, parent int, name varchar(5))")
    site.run("ALTER TABLE items ADD FOREIGN KEY (parent) REFERENCES items (id)")
    write = writer(site)
    results = write(
        put(2, email="a@x", name="ann"), put(1, parent=2), put(3, email="a@x", name="bob"), put(4, parent=9)
    )
    assert outcomes(results) == ["ok", "ok", "curable", "curable"]
    assert "a@x" not in writer(site, more="pii = true")(put(3, email="a@x"))[0].reason
    assert site.run("SELECT id, name FROM items ORDER BY id") == [(1, None), (2, "ann")]
    assert outcomes(write(deletion(2))) == ["curable"]
    assert outcomes(write(deletion(1), deletion(2))) == ["ok", "ok"]


def test_keys_that_differ_by_case_or_padding_keep_to_their_rows(site):
    site.run("CREATE TABLE items (id varchar(5) CHARACTER SET latin1 PRIMARY KEY, name text)")
    write = writer(site)
    assert outcomes(write(put("a", name="first"), put("A", name="x"))) == ["ok", "rejected"]
    results = write(put("a ", name="x"), deletion("A"), deletion("日"), put("本", name="x"), put("b", name="second"))
    assert outcomes(results) == ["rejected", "ok", "ok", "rejected", "ok"]
    assert site.run("SELECT * FROM items ORDER BY id") == [("a", "first"), ("b", "second")]
    assert outcomes(write(put("A", name="third"), deletion("a"))) == ["ok", "ok"]
    assert outcomes(write(rename("b", "B"))) + outcomes(write(rename("B", "a"))) == ["ok", "rejected"]
    assert site.run("SELECT * FROM items ORDER BY id") == [("A", "third"), ("B", "second")]


def test_a_spare_key_does_not_use_up_the_ids(site):
    site.run("CREATE TABLE items (id int AUTO_INCREMENT PRIMARY KEY); INSERT INTO items VALUES (1), (2)")
    write = writer(site)
    to_spare_keys = [replace(rename("1", spare), key="2") for spare in ("2100000000", "-500")]
    assert [outcomes(write(each)) for each in to_spare_keys] == [["rejected"], ["ok"]]
    site.run("INSERT INTO items () VALUES ()")
    assert outcomes(write(rename("2", "100000"))) == ["ok"]
    assert site.run("SELECT id FROM items ORDER BY id") == [(-500,), (3,), (100_000,)]


def test_without_a_unique_index_each_spelling_has_its_row(site):
    site.run(
        "CREATE TABLE items (id varchar(5), name text); INSERT INTO items VALUES ('a', '1'), ('A', '2'), ('a ', '3')"
    )
    writer(site)(put("a", name="x"), deletion("A"))
    assert site.run("SELECT * FROM items ORDER BY name") == [("a ", "3"), ("a", "x")]


def test_a_text_is_not_taken_for_a_number(site):
    site.run(f"{ITEMS}; INSERT INTO items VALUES (0, 'zero', 1), (7, 'seven', 1)")
    results = writer(site)(put("abc", name="x"), deletion("7x"), put("007", name="x"), deletion("+0"))
    assert outcomes(results) == ["rejected", "ok", "rejected", "ok"]
    assert site.run("SELECT name FROM items ORDER BY id") == [("zero",), ("seven",)]


def test_keys_of_other_types_find_their_rows_again(site):
    site.run("CREATE TABLE items (day date, at timestamp(3), price decimal(5,2), n int, PRIMARY KEY (day, at, price))")
    key = {"day": "2024-01-02", "at": "2024-01-02 03:04:05.600000+00:00", "price": "1.50"}
    write = writer(site, direction="both", key=list(key))
    for n in (1, 2):
        assert write(Write("k", key, {"n": n}, {"n": n}))[0].event.data["n"] == n
    assert outcomes(write(Write("l", key | {"price": "1.501"}, {"n": 3}, {"n": 3}))) == ["rejected"]
    assert site.run("SELECT n FROM items") == [(2,)]


@pytest.mark.long
def test_an_update_of_an_existing_row_inserts_none(site):
    site.run(f"{ITEMS}; INSERT INTO items VALUES (1, 'a', 1)")
    updates = [replace(put(id, name="b"), only_existing=True) for id in (1, 2)]
    results = writer(site, direction="both")(*updates, put(3, name="c"))
    assert outcomes(results) == ["ok", "stale", "ok"] and results[1].event is None
    assert site.run("SELECT id, name FROM items ORDER BY id") == [(1, "b"), (3, "c")]


def test_what_a_flow_may_not_create_or_overwrite(site):
    site.run(f"{ITEMS}; INSERT INTO items VALUES (1, 'a', 1)")
    assert outcomes(writer(site, more="creates = false")(put(1, name="b"), put(2, name="b"))) == ["ok", "ok"]
    new = [replace(put(id, name="c"), only_new=True) for id in (1, 3)]
    assert outcomes(writer(site)(*new, put(4, colour="red"))) == ["stale", "ok", "rejected"]
    assert site.run("SELECT id, name FROM items ORDER BY id") == [(1, "b"), (3, "c")]


def test_a_transaction_takes_effect_at_its_end_or_not_at_all(site):
    site.run(ITEMS)
    connector = site.connector(flow("items", "both"))
    with connector.transaction():
        connector.write(connector.flows[0], [put(1, name="a")])
        assert outcomes(connector.write(connector.flows[0], [put(2, name="x" * 99), put(3)])) == ["rejected", "ok"]
        assert site.run("SELECT id FROM items") == []
    with pytest.raises(KeyError), connector.transaction():
        connector.write(connector.flows[0], [deletion(1)])
        raise KeyError
    assert site.run("SELECT id FROM items ORDER BY id") == [(1,), (3,)]


def test_what_holds_a_flow(site):
    site.run(f"{ITEMS} ENGINE = MyISAM; CREATE VIEW shown AS SELECT * FROM items")
    site.run("ALTER TABLE items ADD (valid_from datetime, valid_to datetime, current bool, version bigint)")
    for resource, reason in {"shown": "is a view", "absent": "no table"}.items():
        with pytest.raises(Unavailable, match=reason):
            writer(site, resource)(put(1))
    with pytest.raises(Unavailable, match="no transactions"):
        writer(site, "items", more='mode = "history"')(put(1))


@pytest.mark.long
def test_a_row_beyond_the_packet_limit_is_refused_alone(site):
    site.run("CREATE TABLE items (id int PRIMARY KEY, name longtext)")
    ((limit,),) = site.run("SELECT @@max_allowed_packet")
    assert outcomes(writer(site)(put(1, name="x" * limit), put(2, name="x" * 300_000))) == ["rejected", "ok"]


def test_a_history_table_has_a_row_for_each_state(site):
    periods = "valid_from datetime(3), valid_to datetime(3), `current` boolean, version bigint"
    site.run(f"CREATE TABLE items (id int, name varchar(5), {periods}, PRIMARY KEY (id, valid_from))")
    write = writer(site, more='mode = "history"')
    steps = [
        ("a", 1, 100),
        ("a", 2, 150),
        ("A", 3, 90),
        ("old", 2, 300),
        (None, 4, 200),
        ("old", 3, 300),
        ("b", 5, 250),
    ]
    for name, version, time in steps:
        assert outcomes(write(replace(put(1, name=name) if name else deletion(1), version=version, time=time))) == [
            "ok"
        ]
    rows = site.run("SELECT name, valid_from, valid_to, `current` FROM items ORDER BY valid_from")
    seconds = [[each and (each - datetime(1970, 1, 1)).total_seconds() for each in row[1:3]] for row in rows]
    assert seconds == [[100, 100.001], [100.001, 200], [250, None]]
    assert [(row[0], row[3]) for row in rows] == [("a", 0), ("A", 0), ("b", 1)]
    assert [event.data["name"] for event in scan(site.connector(flow("items", "out", more='mode = "history"')))] == [
        "b"
    ]
    write(replace(deletion(1), erase=True))
    assert site.run("SELECT * FROM items") == []


def test_created_tables_are_described_as_they_were_defined(site):
    key, other = Column("id", "integer", size=4, nullable=False, generated=True), Column("other", "integer", size=4)
    columns = (
        key,
        other,
        Column("code", "text", nullable=False, default="'it''s'"),
        Column("note", "text", default="'none'"),
        Column("price", "decimal", size=10, scale=2, default="1.50"),
        Column("made", "datetime", scale=6, default="CURRENT_TIMESTAMP"),
        Column("active", "boolean", default="TRUE"),
        Column("body", "json"),
        Column("photo", "bytes"),
        *(Column(f"wide{number}", "text", size=9000) for number in range(3)),
    )
    first = TableDefinition(
        "a`s", columns, ("id",), (("code", "wide0"),), (ForeignKey(("other",), "b", ("id",), "CASCADE"),)
    )
    second = TableDefinition("b", (key, other), ("id",), (), (ForeignKey(("other",), "a`s", ("id",)),))
    catalogue = site.connector(flow("b", "out")).catalogue()
    for _ in range(2):
        catalogue.create_tables([first, second])
    found = catalogue.tables()
    for table, wanted in zip(found, [first, second], strict=True):
        assert replace(table, columns=()) == replace(wanted, columns=())
        shown = [[(c.name, c.kind, c.nullable, c.generated) for c in each.columns] for each in (table, wanted)]
        assert shown[0] == shown[1]
    assert [found[0].column(name).default for name in ("code", "price", "made")] == [
        "'it''s'",
        "1.50",
        "CURRENT_TIMESTAMP",
    ]
    site.run("INSERT INTO b () VALUES ()")
    for column in columns[3], columns[5]:
        catalogue.add_column("b", column)
    site.run("INSERT INTO b () VALUES ()")
    assert site.run("SELECT note, made IS NULL FROM b ORDER BY id") == [(None, 1), ("none", 0)]
    catalogue.allow_null("a`s", "code")
    assert catalogue.table("a`s").column("code") == replace(found[0].column("code"), nullable=True)
    assert catalogue.table("absent") is None


def test_the_server_numbers_new_rows(site):
    site.run(
        "CREATE TABLE items (id int AUTO_INCREMENT PRIMARY KEY, name varchar(3)); INSERT INTO items VALUES (4, 'a')"
    )
    stream, connector = site.follow(flow("items", "both")), site.connector(flow("items", "both"))
    numbering, items = connector.numbering(), connector.flows[0]
    assert [numbering.reserve(items, highest) for highest in (10, 7)] == [4, 10]
    assert numbering.insert(items, [Write("k", {}, {"name": "b"}, {})])[0][0] == 11
    inserted = numbering.insert(items, [Write(name, {}, {"name": name}, {}) for name in ("c", "too long", "d")])
    assert [(id is None, result.status) for id, result in inserted] == [
        (False, "ok"),
        (True, "rejected"),
        (False, "ok"),
    ]
    assert [(event.data["id"], event.own) for event in stream.read()][1:] == [(inserted[n][0], True) for n in (0, 2)]
    assert not stream.gaps


@pytest.mark.parametrize("migration", ["ALTER TABLE items ADD note int", "OPTIMIZE TABLE items"])
def test_a_table_that_is_replaced_while_it_is_described_keeps_its_key(site, monkeypatch, migration):
    site.run(ITEMS)
    by_table = Reader.by_table

    def replaced(reader, query, names):
        """The server lists nothing of a table while it exchanges the files."""
        if query == queries.ENGINE:
            site.run(migration)
        if query != queries.INDEXES:
            return by_table(reader, query, names)
        monkeypatch.undo()
        return {}

    monkeypatch.setattr(Reader, "by_table", replaced)
    table = site.connector(flow("items")).catalogue().table("items")
    assert (table.primary_key, table.column("note") is not None) == (("id",), "note" in migration)
