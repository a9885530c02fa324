"""Whatever a session does to a followed table becomes events, or a gap."""

from contextlib import closing

import pytest

from crdtsync.hub import Unavailable
from crdtsync.hub.connectors.mysql import decoder, replication, rows, transactions
from tests.hub.connectors.mysql.support import ITEMS, Stream, flow, put, scan
from tests.hub.contract import SECONDS
from tests.hub.servers.mysql import connect
from tests.system.integration.waiting import until

OTHERS = ITEMS.replace("items", "others")


def item(id, name="a", quantity=1):
    return {"id": id, "name": name, "quantity": quantity}


@pytest.fixture
def stream(site):
    site.run(f"{ITEMS}; {OTHERS}")
    return site.follow(flow("items") + flow("others"))


def test_changes_come_in_commit_order_with_their_transactions(site, stream):
    with closing(connect(site.url)) as slow:
        slow.cursor().execute("BEGIN; INSERT INTO items VALUES (1, 'slow', 1); INSERT INTO others VALUES (1, 'a', 1)")
        site.run("INSERT INTO items VALUES (2, 'a', 1)")
        (before,) = scan(site.connector(flow("items")))
        slow.commit()
    site.run("UPDATE items SET id = 3 WHERE id = 2; DELETE FROM others")
    after = scan(site.connector(flow("items")))[0]
    quick, first, second, renamed, deleted = events = stream.read()
    assert [event.data["id"] for event in events] == [2, 1, 1, 3, 1]
    assert first.transaction == second.transaction and len({event.transaction for event in events}) == 4
    versions = [event.version for event in (quick, before, first, second, renamed, deleted, after)]
    assert versions == sorted(set(versions))
    assert (renamed.previous, renamed.replaces, deleted.deleted) == ({"id": 2}, True, True)
    assert not stream.gaps


def test_pages_end_between_transactions_unless_one_is_large(site, stream, monkeypatch):
    monkeypatch.setattr(replication, "PAGE_EVENTS", 1)  # for each of the two tables
    monkeypatch.setattr(decoder, "HELD_EVENTS", 5)
    monkeypatch.setattr(rows, "NUMBER_BITS", 2)
    monkeypatch.setattr(transactions, "NUMBER_BITS", 2)
    for ids in (range(4), range(4, 16), [16]):
        site.run(f"BEGIN; {'; '.join(f'INSERT INTO items (id) VALUES ({id})' for id in ids)}; COMMIT")
    versions = [event.version for event in stream.read()]
    assert versions == sorted(set(versions))
    pages = [page for page in stream.pages if page.events]
    assert [(len(page.events), page.unfinished) for page in pages] == [
        (4, False),
        (5, True),
        (5, True),
        (2, False),
        (1, False),
    ]
    again = site.follow(flow("items"), pages[2].position)
    assert [event.version for event in again.read()] == versions[4:]


def test_only_the_rows_that_the_hub_writes_are_its_own(site):
    trigger = "CREATE TRIGGER copy AFTER INSERT ON items FOR EACH ROW INSERT INTO others (id) VALUES (NEW.id)"
    site.run(f"{ITEMS}; {OTHERS}; {trigger}")
    flows = flow("items", "both") + flow("others", "both")
    stream, ours, theirs = site.follow(flows), site.connector(flows), site.connector(flows, settings='mark = "two"')
    with ours.transaction():
        (result,) = ours.write(ours.flows[0], [put(1, name="a")])
        ours.write(ours.flows[1], [put(7, name="a")])
    theirs.write(theirs.flows[1], [put(8, name="a")])
    site.run("UPDATE items SET name = 'b'")
    events = stream.read()
    owners = [("items", 1, True), ("others", 1, False), ("others", 7, True), ("others", 8, False), ("items", 1, False)]
    assert [(event.resource, event.data["id"], event.own) for event in events] == owners
    assert result.event.version < events[0].version
    assert not stream.gaps


def test_compressed_events_are_read(site, stream):
    on, off = (
        "SET GLOBAL log_bin_compress = 1, GLOBAL log_bin_compress_min_len = 10",
        "SET GLOBAL log_bin_compress = 0",
    )
    if not site.is_mariadb:
        on, off = "SET binlog_transaction_compression = 1", "DO 0"
    values = ", ".join(f"({id}, 'aaaaaaaaaaaaaaaaaaaa', 1)" for id in range(50))
    changes = f"INSERT INTO items VALUES {values}; UPDATE items SET quantity = 2; DELETE FROM items"
    try:
        site.run(f"FLUSH LOCAL BINARY LOGS; {on}; {changes}; TRUNCATE TABLE others")
    finally:
        site.run(off)
    logged = site.run(f"SHOW BINLOG EVENTS IN '{site.run('SHOW BINARY LOGS')[-1][0]}'")
    assert {"Update_rows_compressed_v1", "Transaction_payload"} & {row[2] for row in logged}
    steps = (("insert", 1), ("update", 2), ("delete", 2))
    assert stream.changes() == [(kind, item(id, "a" * 20, quantity)) for kind, quantity in steps for id in range(50)]
    assert stream.take_gaps() == [("emptied", "others")]


def test_a_statement_in_the_log_is_a_gap_where_it_may_reach(site, stream):
    database = site.url.rpartition("/")[2]
    site.run(f"CREATE DATABASE {database}_b; USE {database}_b; {ITEMS}")
    try:
        site.run(f"USE {database}_b; SET binlog_format = STATEMENT; INSERT INTO items VALUES (1, '{database}', 1)")
        assert (stream.changes(), stream.take_gaps()) == ([], [])
        for statement in ("INSERT INTO items (id) VALUES (1)", f"USE {database}_b; DELETE FROM `{database}`.items"):
            site.run(f"SET binlog_format = STATEMENT; {statement}")
            assert (stream.changes(), stream.take_gaps()) == ([], [("lost", "")])
    finally:
        site.run(f"DROP DATABASE {database}_b")


def test_minimal_row_images_are_completed(site, stream):
    minimal = "SET binlog_row_image = MINIMAL; "
    site.run("ALTER TABLE items ALTER quantity SET DEFAULT 5")
    steps = {
        "INSERT INTO items (id, name) VALUES (1, 'a')": ("insert", item(1, "a", 5)),
        "UPDATE items SET name = 'b'": ("update", item(1, "b", 5)),
        "UPDATE items SET id = 2": ("update", item(2, "b", 5)),
        "DELETE FROM items": ("delete", {"id": 2}),
    }
    for statement, change in steps.items():
        site.run(minimal + statement)
        assert stream.changes() == [change]
    assert not stream.gaps


def test_a_minimal_row_image_without_the_old_key_is_a_gap(site):
    site.run(f"{ITEMS}; INSERT INTO items VALUES (1, 'a', 1)")
    stream = site.follow(flow("items", key="name"))
    site.run("SET binlog_row_image = MINIMAL; UPDATE items SET quantity = 2")
    assert (stream.changes(), stream.gaps) == ([("update", item(1, "a", 2))], [])
    for statement in ("UPDATE items SET name = 'b'", "DELETE FROM items"):
        site.run(f"SET binlog_row_image = MINIMAL; {statement}")
        assert (stream.changes(), stream.take_gaps()) == ([], [("lost", "items")])


@pytest.mark.long
def test_partial_updates_of_json_and_tagged_gtids(site_at, mysql_url):
    site = site_at(mysql_url)
    site.run("CREATE TABLE items (id int PRIMARY KEY, a json, b json, c json)")
    site.run("INSERT INTO items VALUES (1, JSON_OBJECT('n', 1, 'long', REPEAT('x', 99)), '[1]', '[2]')")
    stream = site.follow(flow("items"))
    update = "UPDATE items SET a = JSON_SET(a, '$.n', 2), c = '[3]'"
    site.run(f"SET binlog_row_value_options = PARTIAL_JSON, gtid_next = 'AUTOMATIC:batch'; {update}")
    (event,) = stream.read()
    assert event.data == {"id": 1, "a": {"n": 2, "long": "x" * 99}, "b": [1], "c": [3]}
    assert ":batch:" in event.transaction
    site.run("DELETE FROM items")
    again = site.follow(flow("items"), stream.position)
    assert ([event.type for event in again.read()], again.gaps) == (["delete"], [])


def test_an_xa_transaction_counts_from_its_commit(site, stream):
    def prepare(name, id):
        site.run(f"XA START '{name}'; INSERT INTO items VALUES ({id}, 'a', 1); XA END '{name}'; XA PREPARE '{name}'")

    def finish(verb, name):  # once the session that has prepared it is gone
        until(lambda: not site.run("SELECT 1 FROM information_schema.innodb_trx WHERE trx_mysql_thread_id"), SECONDS)
        site.run(f"XA {verb} '{name}'")

    for id, name in enumerate(["kept", "dropped", "late"]):
        prepare(name, id)
    site.run("XA START 'one'; INSERT INTO items VALUES (9, 'a', 1); XA END 'one'; XA COMMIT 'one' ONE PHASE")
    assert stream.changes() == [("insert", item(9))]
    finish("COMMIT", "kept")
    finish("ROLLBACK", "dropped")
    assert (stream.changes(), stream.gaps) == ([("insert", item(0))], [])
    again = site.follow(flow("items"), stream.position)
    finish("COMMIT", "late")
    assert (again.changes(), again.take_gaps()) == ([], [("lost", "")])


def test_rows_that_the_log_takes_back_are_no_changes(site_at, mariadb_url):
    """The server logs them because the transaction has also changed a table that cannot roll back."""
    site = site_at(mariadb_url)
    site.run(f"{ITEMS}; CREATE TABLE plain (id int) ENGINE = MyISAM")
    stream = site.follow(flow("items"))
    insert = "INSERT INTO items VALUES ({}, 'a', 1)".format
    undone = f"SAVEPOINT s; {insert(2)}; INSERT INTO plain VALUES (1); ROLLBACK TO s"
    site.run(f"BEGIN; {insert(1)}; {undone}; {insert(3)}; COMMIT")
    site.run(f"BEGIN; {insert(4)}; INSERT INTO plain VALUES (2); ROLLBACK")
    assert (stream.changes(), stream.gaps) == ([("insert", item(1)), ("insert", item(3))], [])


def test_migrations_are_gaps_of_their_tables(site, stream):
    lost, emptied = ("lost", "items"), ("emptied", "items")
    steps = {
        "/* nightly */ truncate `items`": [emptied],
        "ALTER TABLE items ADD INDEX two (name, quantity), AUTO_INCREMENT = 5, COMMENT 'DROP TABLE others'": [],
        "CREATE TABLE copy LIKE items; ANALYZE TABLE items; CREATE INDEX one ON items (name)": [],
        "ALTER TABLE items MODIFY quantity bigint": [lost],
        "RENAME TABLE items TO old, copy TO items": [lost],
        "DROP TABLE IF EXISTS old, items": [emptied],
        "CREATE TABLE copy LIKE others; ALTER TABLE copy RENAME TO items": [lost],
    }
    for statement, gaps in steps.items():
        site.run(statement)
        assert (stream.changes(), sorted(set(stream.take_gaps()))) == ([], gaps), statement


def test_a_conditional_statement_is_a_gap_only_if_it_may_have_changed_something(site, stream):
    lost, create = ("lost", "items"), "CREATE TABLE IF NOT EXISTS items (id int PRIMARY KEY)"
    add, drop = "ALTER TABLE items ADD IF NOT EXISTS a int DEFAULT 1", "ALTER TABLE items DROP COLUMN IF EXISTS `A`"
    steps = [(create, []), (f"DROP TABLE items; {create}", [("emptied", "items"), lost]), (create, [])]
    if "MariaDB" in str(site.run("SELECT version()")):
        steps += [(add, [lost]), (add, []), (drop, [lost]), (drop, []), (add, [lost])]
    for statement, gaps in steps:
        site.run(statement)
        assert (stream.changes(), sorted(set(stream.take_gaps()))) == ([], gaps), statement


def test_a_migration_in_another_character_set_is_a_gap(site):
    site.run(ITEMS.replace("items", "café"))
    stream = site.follow(flow("cafe").replace('resource = "cafe"', 'resource = "café"'))
    with closing(connect(site.url, charset="latin1")) as session:
        session.cursor().execute("TRUNCATE café")
    assert (stream.changes(), stream.take_gaps()) == ([], [("emptied", "café")])


def test_rows_are_read_with_the_columns_of_their_time(site, stream):
    site.run("INSERT INTO items VALUES (1, 'a', 1); ALTER TABLE items DROP name, ADD price int FIRST")
    site.run("INSERT INTO items VALUES (5, 2, 1)")
    assert stream.changes() == [("insert", item(1)), ("insert", {"price": 5, "id": 2, "quantity": 1})]


@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize("ending", ["dropped columns", "replaced table"])
def test_columns_that_are_gone_are_read_with_their_declared_types(site_at, mariadb_url, ending, is_stopped):
    site, uuid = site_at(mariadb_url), "'2e8ba2e8-ba2e-4ba2-a8ba-2e8ba2e8ba2e'"
    site.run(
        "CREATE TABLE items (id int PRIMARY KEY, a uuid, b inet4, c inet6, d json, e json, f bool, g binary(16), "
        "h char(36) COMMENT 'crdtsync: UUID', i datetime COMMENT 'crdtsync: UTC')"
    )
    first, second = site.connector(flow("items")), site.connector(flow("items"))
    first.keeps_json_null = second.keeps_json_null = lambda _: True
    second.stored_notes = first.stored_notes
    with closing(Stream(first, None)) as running:
        site.run("ALTER TABLE items COMMENT 'Here the stream reads the catalogue again.'")
        site.run(f"INSERT INTO items VALUES (1, {uuid}, '10.0.0.1', '::1', '[1]', 'null', 1, 'x', {uuid}, NOW())")
        expected = scan(second)
        site.run("ALTER TABLE items RENAME COLUMN a TO z; UPDATE items SET f = 0")
        expected += scan(second)
        drop = "ALTER TABLE items " + ", ".join(f"DROP {name}" for name in "zbcdefghi")
        site.run(drop if ending == "dropped columns" else "CREATE OR REPLACE TABLE items (id int PRIMARY KEY)")
        if is_stopped:
            running.close()
        with closing(Stream(second, running.position) if is_stopped else running) as stream:
            assert [repr(event.data) for event in stream.read()] == [repr(event.data) for event in expected]


def test_a_missing_table_blocks_only_its_flow(site):
    site.run(ITEMS)
    stream = site.follow(flow("items") + flow("others"))
    assert ["no table 'others'" in reason for reason in stream.pages[0].blocked.values()] == [True]
    site.run("CREATE TABLE others (id int PRIMARY KEY) SELECT 1 AS id; INSERT INTO items VALUES (1, 'a', 1)")
    assert stream.changes() == [("insert", {"id": 1}), ("insert", item(1))]
    assert (set(stream.take_gaps()), stream.pages[-1].blocked) == ({("lost", "others")}, {})
    with pytest.raises(Unavailable, match="no table 'absent'"):
        site.follow(flow("absent"))


def test_rows_without_names_of_columns_are_a_gap(site, stream):
    try:
        site.run("SET GLOBAL binlog_row_metadata = MINIMAL; INSERT INTO items VALUES (1, 'a', 1)")
        with pytest.raises(Unavailable, match="binlog_row_metadata is MINIMAL"):
            site.follow(flow("items"))
    finally:
        site.run("SET GLOBAL binlog_row_metadata = FULL")
    assert (stream.changes(), stream.take_gaps()) == ([], [("lost", "items")])


def test_an_outbox_gives_its_inserts(site):
    site.run("CREATE TABLE outbox (id serial PRIMARY KEY, type text, sku text)")
    flows = flow("outbox", key="sku", more='mode = "outbox"\ndelete_types = ["Removed"]')
    stream = site.follow(flows)
    site.run("INSERT INTO outbox (type, sku) VALUES ('Priced', 'A'), ('Removed', 'A')")
    assert [(event.id, event.type) for event in scan(site.connector(flows))] == [("", "Priced"), ("", "Removed")]
    site.run("DELETE FROM outbox; TRUNCATE outbox")
    assert [(event.id, event.deleted) for event in stream.read()] == [("outbox:1", False), ("outbox:2", True)]
    assert not stream.gaps
