"""The PostgreSQL stream tells restarts, failovers and restores apart, and its versions keep rising through all."""

import subprocess
from contextlib import ExitStack, closing, contextmanager

import pytest

from crdtsync.hub.connector import Unavailable
from tests.hub.connectors.test_postgres import AS_OUTBOX, OUTBOX, PRODUCTS, Database, put
from tests.hub.servers.postgres import PostgresServer, execute

pytest.importorskip("psycopg2")

from crdtsync.hub.connectors.postgres import replication

NOISE = "CREATE TABLE IF NOT EXISTS noise (t text); INSERT INTO noise SELECT md5(n::text) FROM generate_series(1, {}) n"


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr("crdtsync.hub.connectors.sql.connector.RECOGNITION_SECONDS", 0)
    monkeypatch.setattr(replication, "CONFIRM_SECONDS", 0)
    monkeypatch.setattr(replication, "IDLE_SECONDS", 0.02)


@contextmanager
def database_of(server):
    database = Database(server.dsn())
    try:
        with server:
            yield database
    finally:
        for opened in database.opened:
            opened.close()


@pytest.fixture
def own():
    """A server for one test, and its database."""
    server = PostgresServer(wal_keep_size="64MB")
    with database_of(server) as database:
        database.run(PRODUCTS)
        yield server, database


def insert(database, stream, sku):
    database.run("INSERT INTO products (sku) VALUES (%s)", [sku])
    (event,) = stream.take(1)
    if stream.page.unfinished:  # the position is before the row until its COMMIT is read
        stream.until(lambda page: not page.unfinished)
    assert event.data["sku"] == sku
    return event


def idle_past_noise(database, stream, rows=100):
    database.run(NOISE.format(rows))
    ((end,),) = database.run("SELECT pg_current_wal_flush_lsn() - '0/0'")
    stream.until(lambda _: database.confirmed() >= end)


def kinds(stream):
    return [gap.kind for gap in stream.first.gaps]


def scanned(connector):
    return [event for page in connector.scan(connector.flows[0], None) for event in page.events]


def assert_goes_on(database, stream, version):
    """Events, scans and writes all come after a version, and the next start finds no gap."""
    event, connector = insert(database, stream, "NEXT"), database.beside(stream)
    (result,) = connector.write(connector.flows[0], [put("NEXT", name="Hat")])
    assert version < event.version < result.event.version < stream.take(1)[0].version < scanned(connector)[0].version
    database.stop(stream)
    assert kinds(database.stream(stream.position)) == []


def test_a_position_of_the_last_release_has_no_gap(db):
    stream = db.stream(system="lsn_offset = 1000")
    before = insert(db, stream, "A")
    db.stop(stream)
    db.run("INSERT INTO products (sku) VALUES ('B')")
    stream = db.stream({name: stream.position[name] for name in ("lsn", "tables")}, system="lsn_offset = 1000")
    assert not stream.first.gaps and not stream.first.rescan and stream.take(1)[0].version > before.version


@pytest.mark.parametrize("system", ["", f"lsn_offset = {(1 << 40) + (1 << 36)}"])
def test_a_position_of_the_last_release_beyond_the_log_is_a_restore(db, system):
    stream = db.stream({"lsn": 1 << 40, "tables": {}}, system=system)
    assert kinds(stream) == ["restored"] and stream.first.rescan
    assert_goes_on(db, stream, 1 << 52)


def test_the_setting_raises_versions_and_its_removal_does_not_lower_them(db):
    db.stop(stream := db.stream())
    stream = db.stream(stream.position, system=f"lsn_offset = {1 << 40}")
    assert kinds(stream) == []
    assert_goes_on(db, stream, 1 << 52)


@pytest.mark.long
@pytest.mark.parametrize("old_one", ["DROP DATABASE {0} WITH (FORCE)", "ALTER DATABASE {0} RENAME TO {0}_old"])
def test_a_database_that_was_created_again_is_a_restore(db, postgres_server, old_one):
    stream = db.stream()
    before, name = insert(db, stream, "A"), db.dsn.rpartition("/")[2]
    db.stop(stream)
    execute(postgres_server.dsn(), old_one.format(name))
    execute(postgres_server.dsn(), f"CREATE DATABASE {name}")
    db.run(PRODUCTS)
    with pytest.raises(Unavailable, match="may have been restored"):
        scanned(db.beside(stream))
    db.stop(db.stream(stream.position))  # the hub dies before it has stored the gap
    stream = db.stream(stream.position)
    assert kinds(stream) == ["restored"] and stream.first.rescan
    assert_goes_on(db, stream, before.version)


@pytest.mark.long
def test_a_dump_that_replaces_tables_and_publication_is_a_restore(db, postgres_server):
    stream = db.stream()
    dump = subprocess.run([postgres_server.bin / "pg_dump", "-Fc", db.dsn], check=True, capture_output=True).stdout
    before = insert(db, stream, "UNDONE")
    db.run("INSERT INTO products (sku) VALUES ('UNREAD')")
    db.stop(stream)
    subprocess.run([postgres_server.bin / "pg_restore", "--clean", "-d", db.dsn], input=dump, check=True)
    stream = db.stream(stream.position)
    assert kinds(stream) == ["restored"] and stream.take(1)[0].data["sku"] == "UNREAD"
    assert_goes_on(db, stream, before.version)


@pytest.mark.long
def test_a_slot_that_is_older_than_its_publication_is_replaced(db):
    if db.run("SHOW server_version_num") >= [("180000",)]:
        pytest.skip("this server skips what was logged without a publication")
    db.stop(stream := db.stream())
    db.run("DROP PUBLICATION crdtsync_erp")
    db.run("INSERT INTO products (sku) VALUES ('A')")
    db.run("CREATE PUBLICATION crdtsync_erp FOR TABLE products")
    stream = db.stream(stream.position)
    with pytest.raises(Unavailable, match="replaces its slot"):
        stream.take(1)
    stream = db.stream(stream.position)
    assert kinds(stream) == ["lost"]
    assert_goes_on(db, stream, 0)


def test_an_outbox_may_use_its_ids_again_after_a_restore(db):
    db.run(OUTBOX)
    stream = db.stream({"lsn": 1 << 40, "tables": {}}, **AS_OUTBOX)
    db.run("INSERT INTO outbox (sku) VALUES ('A')")
    (event,) = stream.take(1)
    assert (event.id, event.correlation) == ("outbox:1@1", "outbox:1")


@pytest.mark.parametrize("how", ["kill", "stop"])
@pytest.mark.long
def test_a_restart_is_no_gap_and_holds_up_no_scan(db, postgres_server, how):
    stream = db.stream()
    insert(db, stream, "A")
    idle_past_noise(db, stream)
    db.stop(stream)
    db.run("INSERT INTO products (sku) VALUES ('B')")
    getattr(postgres_server, how)()
    postgres_server.start()
    assert len(scanned(db.beside(stream))) == 2
    stream = db.stream(stream.position)
    assert kinds(stream) == [] and stream.take(1)[0].data["sku"] == "B"


@pytest.mark.parametrize(
    ("undone", "growth"),
    [(True, 5000), (True, 0), (False, 5000)],
)
@pytest.mark.long
def test_a_snapshot_of_the_disk_is_a_restore_even_after_its_log_has_grown(own, undone, growth):
    server, database = own
    stream = database.stream()
    before = insert(database, stream, "KEPT")
    database.stop(stream)
    server.save()
    stream = database.stream(stream.position)
    idle_past_noise(database, stream, 2000)
    before = insert(database, stream, "UNDONE") if undone else before
    database.stop(stream)
    server.restore()
    database.run("INSERT INTO products (sku) VALUES ('AFTER')")
    database.run(f"{NOISE.format(growth)}; CHECKPOINT")
    with pytest.raises(Unavailable, match="may have been restored"):
        (connector := database.beside(stream)).write(connector.flows[0], [put("KEPT", name="Hat")])
    stream = database.stream(stream.position)
    (after,) = stream.take(1)
    assert kinds(stream) == ["restored"] and not stream.first.rescan
    assert after.data["sku"] == "AFTER" and after.version > before.version
    assert_goes_on(database, stream, after.version)


@pytest.mark.long
@pytest.mark.parametrize(("lags", "kind"), [(False, "failover"), (True, "restored")])
def test_a_promoted_standby_is_a_restore_only_if_it_lagged(own, lags, kind):
    server, primary = own
    stream = primary.stream()
    with database_of(server.backup(standby=True)) as standby:
        before = insert(primary, stream, "A")
        standby.wait("SELECT FROM products")
        standby.run("SELECT pg_promote()")
        before = insert(primary, stream, "UNDONE") if lags else before
        idle_past_noise(primary, stream)
        standby.run(NOISE.format(1000))
        stream = standby.stream(stream.position)
        assert kinds(stream) == [kind] and stream.first.rescan
        assert_goes_on(standby, stream, before.version)


@pytest.mark.long
def test_a_base_backup_without_the_slot_is_a_restore(own):
    server, primary = own
    stream = primary.stream()
    backup = server.backup(standby=False)
    primary.run(NOISE.format(100))
    before = insert(primary, stream, "UNDONE")
    with database_of(backup) as restored:
        restored.run(NOISE.format(5000))
        stream = restored.stream(stream.position)
        assert kinds(stream) == ["restored"]
        assert_goes_on(restored, stream, before.version)


@pytest.mark.long
@pytest.mark.parametrize("commits", [0, 20])
@pytest.mark.parametrize("fails_over", [False, True])
def test_a_base_backup_is_a_restore_after_a_checkpoint_or_a_failover(own, fails_over, commits):
    server, primary = own
    stream = primary.stream()
    backup = server.backup(standby=False)
    primary.run("SELECT pg_current_xact_id()")
    before, witness = insert(primary, stream, "UNDONE"), stream.position["witness"]
    stream.until(lambda _: stream.position["witness"] != witness)
    idle_past_noise(primary, stream)
    with ExitStack() as stack:
        restored = stack.enter_context(database_of(backup))
        for _ in range(commits):
            restored.run("SELECT pg_current_xact_id()")
        restored.run(f"{NOISE.format(5000)}; SELECT pg_switch_wal(); CHECKPOINT")
        if fails_over:
            restored = stack.enter_context(database_of(backup.backup(standby=True)))
            restored.run("SELECT pg_promote()")
        stream = restored.stream(stream.position)
        assert kinds(stream) == ["restored"]
        assert_goes_on(restored, stream, before.version)


@pytest.mark.long
def test_a_slot_that_is_gone_after_a_restart_is_only_lost(own):
    server, database = own
    stream = database.stream()
    insert(database, stream, "A")
    database.stop(stream)
    database.run("SELECT pg_drop_replication_slot(%s)", [database.slot])
    server.kill()
    server.start()
    assert kinds(database.stream(stream.position)) == ["lost"]


@pytest.mark.long
def test_another_server_is_a_restore_also_for_a_table_that_is_loaded_late(db, own):
    second = '[[flows]]\nsystem = "erp"\nentity = "product"\ndirection = "in"\nresource = "late"\nkey = "sku"'
    late, (_, other) = PRODUCTS.replace("products", "late"), own
    db.run(late)
    db.stop(stream := db.stream(flow=second))
    other.stop(stream := other.stream(stream.position, flow=second))
    assert kinds(stream) == ["restored"] and stream.first.blocked
    other.run(late)
    with closing(other.stream(stream.position, flow=second)) as stream:
        assert [(gap.kind, gap.resource) for gap in stream.first.gaps] == [("restored", "late")]
