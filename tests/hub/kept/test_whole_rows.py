"""`look_up`, `cascaded_rows`, `put_back` and `count` of the three databases, against what the servers really delete."""

from collections import Counter
from contextlib import closing
from urllib.parse import urlsplit

import pytest

import crdtsync.hub
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Write
from crdtsync.hub.kit import codec
from tests.hub.kept.support import child

pytestmark = pytest.mark.long


@pytest.fixture
def connect(request, tmp_path):
    """`connect(db)` gives a connector, and its flow to the table `item`."""

    def make(db, key='"id"', options="", settings=""):
        text = f"""
            [entities.item]
            [systems.db]
            {settings or db.settings}
            [[flows]]
            system = "db"
            entity = "item"
            direction = "out"
            resource = "item"
            key = {key}
            {options}
        """
        config = crdtsync.hub.parse(text, tmp_path / "hub.toml")
        connector = new_connector(config, "db")
        request.addfinalizer(connector.close)
        return connector, config.flows[0]

    return make


def deletions(*keys):
    return [Write(str(key), {"id": str(key)}, {}, {}, deleted=True) for key in keys]


def dump(db, *tables):
    cast = "t::text" if db.kind == "postgres" else "*"
    return {table: Counter(map(repr, db.run(f"SELECT {cast} FROM {table} t"))) for table in tables}


def destroy(connector, flow, writes):
    """Returns the cascades that `look_up` has counted, and the contents as they come back from the store."""
    with connector.transaction():
        rows = connector.look_up(flow, writes)
        pages = list(connector.cascaded_rows(flow, writes))
        found = [write for write, row in zip(writes, rows, strict=True) if row is not None]
        assert {result.status for result in connector.write(flow, found)} == {"ok"}
    contents = [each.content for each in (*rows, *pages) if each is not None]
    return [row and row.cascade for row in rows], codec.unpack(codec.pack(contents))


def statuses(connector, flow, contents):
    return {(result.status, result.reason) for result in connector.put_back(flow, contents)}


OK = {("ok", "")}


def test_a_cascade_is_counted_and_comes_back(db, connect):
    tables = {
        "item": f"id int PRIMARY KEY, up int, note text, {child('up', 'item (id)')}",
        "part": f"item int, n int, PRIMARY KEY (item, n), {child('item', 'item (id)')}",
        "bolt": f"id int PRIMARY KEY, top int, item int, n int, {child('top', 'item (id)')}, "
        + child("item, n", "part (item, n)"),
        "log": f"item int, line text, {child('item', 'item (id)')}",
        "pin": f"id int PRIMARY KEY, item int, {child('item', 'item (id)', 'SET NULL')}",
        "tag": f"item int, word text, {child('item', 'item (id)', 'SET NULL')}",
    }
    db.run(
        *(f"CREATE TABLE {name} ({columns})" for name, columns in tables.items()),
        "INSERT INTO item VALUES (1, NULL, 'a'), (2, 1, 'b'), (3, 2, 'c'), (4, 1, 'd'), (5, NULL, 'e'), (6, NULL, '')",
        "INSERT INTO part VALUES (1, 1), (3, 1), (3, 2), (5, 1)",
        "INSERT INTO bolt VALUES (1, 1, 3, 2), (2, 5, 3, 1), (3, 5, 5, 1)",
        "INSERT INTO log VALUES (1, 'x'), (1, 'x'), (3, NULL), (5, 'x')",
        "INSERT INTO pin VALUES (1, 3), (2, 5)",
        "INSERT INTO tag VALUES (1, 'x'), (1, 'x'), (2, 'y'), (NULL, 'y')",
    )
    before, (connector, flow) = dump(db, *tables), connect(db)
    cascades, contents = destroy(connector, flow, deletions(1, 4, 6, 7, "seven", 2**70, "\0"))
    assert cascades == [{"item": 2, "part": 3, "bolt": 2, "log": 3, "pin": 1, "tag": 3}, {}, {}, None, None, None, None]
    assert connector.count(flow, 10) == 1
    for order in (contents[::-1], contents):  # the second is a repeat
        assert statuses(connector, flow, order) == OK
        assert dump(db, *tables) == before
    assert (connector.count(flow, 10), connector.count(flow, 2)) == (6, 2)


COLUMNS = {
    "sqlite": {
        "twice int GENERATED ALWAYS AS (id * 2)": None,
        "raw blob": "X'00ff'",
        "bad text": "CAST(X'61ff00' AS TEXT)",
        "nul text": "'a''' || char(0) || 'é'",
        "doc JSON": """'{"b":  1.10, "a": null}'""",
        "ratio real": "0.1 + 0.2",
        "huge real": "9e999",
        "anything": "'7'",
    },
    "postgres": {
        "twice int GENERATED ALWAYS AS (id * 2) STORED": None,
        "serial int GENERATED ALWAYS AS IDENTITY": None,
        "raw bytea": r"'\x00ff'",
        "doc json": """'{"b":  1.10, "a": null}'""",
        "nothing jsonb": "'null'",
        "price numeric": "1.100",
        "ratio float8": "0.1::float8 + 0.2",
        "span interval": "'1 year -2 days'",
        "grid text[]": r"""'[0:1]={"a\\b",NULL}'""",
        '"50% é" char(4)': "'%s'",
        "at timestamptz": "'infinity'",
        "spot point": "'(1,2)'",
    },
    "mariadb": {
        "twice int GENERATED ALWAYS AS (single * 20) STORED": None,
        "serial int AUTO_INCREMENT UNIQUE": None,
        "raw blob": "X'00ff'",
        "doc json": """'{"b":  1.10, "a": null}'""",
        "price decimal(30, 3)": "12345678901234567890.100",
        "single float": "0.1",
        "ratio double": "0.1e0 + 0.2e0",
        "flags bit(9)": "257",
        "old varchar(9) CHARACTER SET latin1": "'é€'",
        "word varchar(9) CHARACTER SET utf8mb4": r"'😀\\''%s'",
        "size enum('2', '1')": "'1'",
        "span time(3)": "'-100:00:00.5'",
        "at timestamp(6) NULL": "'2020-01-02 03:04:05.000006'",
        "spot point": "POINT(1, 2)",
    },
}


def test_values_come_back_exactly(db, connect):
    columns = COLUMNS["mariadb" if db.kind == "mysql" else db.kind]
    given = {name[: name.rfind('"') + 1] or name.split()[0]: value for name, value in columns.items() if value}
    for table, more in (("item", "PRIMARY KEY (id)"), ("copy", child("id", "item (id)"))):
        db.run(f"CREATE TABLE {table} (id int NOT NULL, {', '.join(columns)}, {more})")
        db.run(f"INSERT INTO {table} (id, {', '.join(given)}) VALUES (1, {', '.join(given.values())})")
    if db.kind == "sqlite":  # whose client cannot read the text that is not UTF-8
        shown = "twice, raw, hex(bad), typeof(bad), nul, doc, ratio, huge, anything"
        db.run(*(f"CREATE VIEW {table}s AS SELECT {shown} FROM {table}" for table in ("item", "copy")))
    tables = ("items", "copys") if db.kind == "sqlite" else ("item", "copy")
    before, (connector, flow) = dump(db, *tables), connect(db)
    (scanned,) = (event.data for page in connector.scan(flow, None) for event in page.events)
    assert connector.look_up(flow, deletions(1))[0].data == scanned
    _, contents = destroy(connector, flow, deletions(1))
    for _ in range(2):
        assert statuses(connector, flow, contents) == OK
        assert dump(db, *tables) == before


def test_rows_that_refer_to_each_other_come_back(db, connect):
    boss = child("boss", "worker (id)", "SET NULL")
    db.run(
        f"CREATE TABLE item (id int PRIMARY KEY, boss int{f', {boss}' if db.kind == 'sqlite' else ''})",
        f"CREATE TABLE worker (id int PRIMARY KEY, item int NOT NULL, {child('item', 'item (id)')})",
        *([] if db.kind == "sqlite" else [f"ALTER TABLE item ADD {boss}"]),
        "INSERT INTO item VALUES (1, NULL), (2, NULL)",
        "INSERT INTO worker VALUES (1, 1), (2, 1)",
        "UPDATE item SET boss = 2",
    )
    before, (connector, flow) = dump(db, "item", "worker"), connect(db)
    cascades, contents = destroy(connector, flow, deletions(1))
    assert cascades == [{"worker": 2, "item": 1}]
    assert statuses(connector, flow, contents) == OK
    assert dump(db, "item", "worker") == before


def test_a_new_foreign_key_is_seen_and_a_large_cascade_comes_in_pages(db, connect):
    db.run("CREATE TABLE item (id int PRIMARY KEY)", "INSERT INTO item VALUES (1)")
    connector, flow = connect(db)
    assert connector.look_up(flow, deletions(1))[0].cascade == {}
    db.run(
        f"CREATE TABLE part (id int PRIMARY KEY, item int, {child('item', 'item (id)')})",
        f"INSERT INTO part VALUES {', '.join(f'({id}, 1)' for id in range(1200))}",
    )
    assert connector.look_up(flow, [Write("1", {"id": "1"}, {}, {})])[0].cascade == {}
    assert [page.count for page in connector.cascaded_rows(flow, deletions(1))] == [500, 500, 200]
    cascades, contents = destroy(connector, flow, deletions(1))
    assert cascades == [{"part": 1200}] and statuses(connector, flow, contents) == OK
    assert db.run("SELECT count(*) FROM part") == [(1200,)]


def test_later_changes_are_left_alone(db, connect):
    db.run(
        "CREATE TABLE item (id int PRIMARY KEY, a int, b int DEFAULT 5, c int DEFAULT 5, gone int)",
        f"CREATE TABLE part (id int PRIMARY KEY, item int, {child('item', 'item (id)')})",
        f"CREATE TABLE pin (id int PRIMARY KEY, item int, {child('item', 'item (id)', 'SET NULL')})",
        "INSERT INTO item VALUES (1, 1, 1, 1, 1), (2, 2, 2, 2, 2)",
        "INSERT INTO part VALUES (1, 1), (2, 1)",
        "INSERT INTO pin VALUES (1, 1), (2, 1)",
    )
    connector, flow = connect(db)
    _, (own, *cascade) = destroy(connector, flow, deletions(1))
    db.run(
        "ALTER TABLE item DROP COLUMN gone",
        "INSERT INTO item (id, c) VALUES (1, 9)",
        "INSERT INTO part VALUES (1, 2)",
        "UPDATE pin SET item = 2 WHERE id = 1",
    )
    assert statuses(connector, flow, [connector.part_of(own, ["a", "b", "c"], if_blank=True), *cascade]) == {
        ("stale", "item has a later value in c."),
        ("stale", "Another row of part has its key now."),
        ("stale", "pin has a later value in item."),
    }
    assert db.run("SELECT * FROM item WHERE id = 1") == [(1, 1, 1, 9)]
    assert sorted(db.run("SELECT * FROM part")) == sorted(db.run("SELECT * FROM pin")) == [(1, 2), (2, 1)]


def test_a_refused_row_holds_up_no_other(db, connect):
    db.run(
        "CREATE TABLE item (id int PRIMARY KEY, code int UNIQUE)",
        "INSERT INTO item VALUES (1, 1), (2, 2)",
    )
    connector, flow = connect(db)
    _, contents = destroy(connector, flow, deletions(1, 2))
    db.run("INSERT INTO item VALUES (3, 1)")
    with connector.transaction():
        assert [result.status for result in connector.put_back(flow, contents)] == ["rejected", "ok"]
    assert sorted(db.run("SELECT * FROM item")) == [(2, 2), (3, 1)]


def test_postgres_follows_partitions_other_schemas_and_defaults(database, connect):
    db = database("postgres")
    db.run(f"""
        CREATE TABLE item (id int PRIMARY KEY) PARTITION BY RANGE (id); CREATE SCHEMA "Far";
        CREATE TABLE low PARTITION OF item FOR VALUES FROM (0) TO (10);
        CREATE TABLE "Far".part (item int, n int, {child("item", "item")}) PARTITION BY LIST (n);
        CREATE TABLE "Far".rest PARTITION OF "Far".part DEFAULT;
        CREATE TABLE pin (id int PRIMARY KEY, item int DEFAULT 0, {child("item", "low", "SET DEFAULT")});
        INSERT INTO item VALUES (0), (1); INSERT INTO "Far".part VALUES (1, 1); INSERT INTO pin VALUES (1, 1)
    """)
    before, (connector, flow) = dump(db, "item", '"Far".part', "pin"), connect(db)
    cascades, contents = destroy(connector, flow, deletions(1))
    assert cascades == [{"Far.part": 1, "pin": 1}] and statuses(connector, flow, contents) == OK
    assert dump(db, *before) == before


@pytest.mark.parametrize("kind", ["postgres", "mariadb", "mysql"])
def test_a_role_that_may_not_read_goes_on_writing(database, connect, kind):
    db = database(kind)
    address = urlsplit(db.url)
    user = f"w{address.path[1:]}"[:30]
    db.run(
        "CREATE TABLE item (id int PRIMARY KEY, secret int)",
        f"CREATE TABLE part (item int, {child('item', 'item (id)')})",
        f"CREATE TABLE open (item int, {child('item', 'item (id)')})",
        "INSERT INTO item VALUES (1, 1), (2, 2)",
        "INSERT INTO open VALUES (2), (2)",
        f"CREATE USER {user} {'PASSWORD' if kind == 'postgres' else 'IDENTIFIED BY'} 'pw'",
        f"GRANT INSERT, UPDATE, DELETE, SELECT (id) ON item TO {user}",
        f"GRANT INSERT ON part TO {user}",
        f"GRANT SELECT ON open TO {user}",
    )
    own = address._replace(netloc=f"{user}:pw@{address.netloc.rpartition('@')[2]}").geturl()
    settings = db.settings.replace(db.url, own)
    connector, flow = connect(db, settings=settings)
    with closing(connector), connector.transaction():
        with pytest.raises(NotImplementedError):
            connector.look_up(flow, deletions(1))
        assert connector.write(flow, deletions(1))[0].status == "ok"
    db.run(f"GRANT SELECT ON item TO {user}")
    cascades, _ = destroy(*connect(db, settings=settings), deletions(2))
    assert cascades == [{"part": 1, "open": 2}] and db.run("SELECT * FROM item") == []


def test_a_history_table_loses_nothing(database, connect):
    connector, flow = connect(database("postgres"), options='mode = "history"')
    with pytest.raises(NotImplementedError):
        connector.look_up(flow, deletions(1))


def test_postgres_gives_a_row_that_was_created_again_its_old_identity(database, connect):
    db = database("postgres")
    db.run(f"""
        CREATE TABLE item (number int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, id text UNIQUE, name text);
        CREATE TABLE part (item int, {child("item", "item")});
        INSERT INTO item (id, name) VALUES ('a', 'old'); INSERT INTO part VALUES (1)
    """)
    connector, flow = connect(db)
    _, (own, *cascade) = destroy(connector, flow, deletions("a"))
    db.run("INSERT INTO item (id, name) VALUES ('a', 'new')")
    assert statuses(connector, flow, [connector.part_of(own, ["number"], if_blank=True), *cascade]) == OK
    assert db.run("SELECT * FROM item, part") == [(1, "a", "new", 1)]


def test_postgres_keeps_bytes_that_are_no_characters(database, connect):
    db = database("postgres")
    db.run(f"CREATE DATABASE {urlsplit(db.url).path[1:]}_win ENCODING 'WIN1252' LOCALE 'C' TEMPLATE template0")
    db.settings, db.url = db.settings.replace(db.url, f"{db.url}_win"), f"{db.url}_win"
    db.run(f"""
        CREATE TABLE item (id text PRIMARY KEY, raw text); CREATE TABLE part (id text, {child("id", "item")});
        INSERT INTO item VALUES ('é', E'a\\x81'); INSERT INTO part VALUES ('é')
    """)
    connector, flow = connect(db)
    cascades, contents = destroy(connector, flow, deletions("é"))
    assert cascades == [{"part": 1}] and db.run("SELECT count(*) FROM item") == [(0,)]
    assert statuses(connector, flow, contents) == OK
    assert db.run("SELECT id, raw = E'a\\x81' FROM item JOIN part USING (id)") == [("é", True)]
