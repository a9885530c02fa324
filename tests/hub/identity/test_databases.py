"""Identities and marks in real databases."""

import shutil
import subprocess
from contextlib import ExitStack, closing

import pytest

import crdtsync
from crdtsync.hub.config.checks import connector_with_state
from crdtsync.hub.operations import actions, views
from crdtsync.hub.operations.check import check
from crdtsync.hub.operations.status import status
from crdtsync.hub.recovery.gaps import SCANNED_AHEAD
from crdtsync.hub.recovery.restored_hub import RESTORED
from crdtsync.hub.rules.identity import known
from crdtsync.hub.stages.core import identity_guard
from tests.hub.helpers import ready, until
from tests.hub.identity.support import all_conflicts, confirm, conflicts, questions, until_healthy
from tests.hub.ids.databases import MariaDB, Postgres, SQLite, errors, hub_file, until_names
from tests.hub.leaving.removing import removal, remove
from tests.hub.servers import mysql, postgres
from tests.hub.servers.pgbouncer import PgBouncer

long = pytest.mark.long
ONE_WAY = {"erp": "in", "copy": "out"}


class Site:
    """Makes databases of one kind, which share a server."""

    def __init__(self, kind, request, folder, stack):
        self.kind, self.folder, self.stack, self.count = kind, folder, stack, 0
        self.server = None if kind == "sqlite" else request.getfixturevalue(f"{kind}_server")

    def new(self, system):
        if self.server is None:
            self.count += 1
            (folder := self.folder / str(self.count)).mkdir()
            return SQLite(system, folder)
        name = self.server.create_database()
        self.stack.callback(self.server.drop_database, name)
        is_postgres = self.kind == "postgres"
        return Postgres(system, self.server.dsn(name)) if is_postgres else MariaDB(system, self.server.url(name))

    def until_log_is_released(self, db):
        """Until only the rows show what has happened so far.  MariaDB keeps its log."""
        if self.kind == "sqlite":
            # The hub prunes after ten quiet seconds, which can begin again when it renews its mark beside a reader.
            until(lambda: not db(f"SELECT seq FROM crdtsync_{db.name}_changes"), 90)
        elif self.kind == "postgres":
            ((end,),) = db("SELECT pg_current_wal_flush_lsn()::text")
            slot = "pg_replication_slots WHERE database = current_database()"
            until(lambda: db(f"SELECT slot_name FROM {slot} AND confirmed_flush_lsn >= '{end}'"))

    def dump(self, db):
        if self.kind == "sqlite":
            db(f"VACUUM INTO '{(path := self.folder / 'dump')}'")
            return path.read_bytes()
        if self.kind == "postgres":
            return run(self.server.bin / "pg_dump", "--clean", "--if-exists", db.dsn)
        return run("mariadb-dump", *self._client(db))

    def load(self, db, dump):
        if self.kind == "sqlite":
            (self.folder / "loaded").write_bytes(dump)
            (self.folder / "loaded").rename(db.path)
        elif self.kind == "postgres":
            run(self.server.bin / "psql", "-v", "ON_ERROR_STOP=1", db.dsn, input=dump)
        else:
            run("mariadb", *self._client(db), input=dump)

    def _client(self, db):
        return ["--no-defaults", "-h127.0.0.1", f"-P{self.server.port}", "-uroot", db.url.rpartition("/")[2]]


def run(*command, input=None):
    return subprocess.run(command, input=input, check=True, capture_output=True).stdout


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=long), pytest.param("mariadb", marks=long)])
def site(request, tmp_path):
    with ExitStack() as stack:
        yield Site(request.param, request, tmp_path, stack)


def one_way(*databases):
    return hub_file(*databases, entity="", directions=ONE_WAY)


def copying(hub, erp, copy):
    for db in (erp, copy):
        db.create()
    erp("INSERT INTO customers (name) VALUES ('Ada')")
    running = ready(hub(one_way(erp, copy)))
    until_names([copy], "Ada")
    until(lambda: not running.pipeline.state.rows.get(SCANNED_AHEAD + erp.name))  # the log has come as far as the scan
    return running


@long
def test_swapped_addresses_change_nothing(site, hub):
    erp, copy = site.new("erp"), site.new("copy")
    copying(hub, erp, copy).stop()
    erp("UPDATE customers SET name = 'Ben'")
    erp.name, copy.name = "copy", "erp"
    running = hub(one_way(copy, erp))
    assert all("Were the addresses exchanged?" in row["reason"] for row in questions(running, 2))
    running.stop()
    erp.name, copy.name = "erp", "copy"
    running = hub(one_way(erp, copy))
    until_names([erp, copy], "Ben")
    until_healthy(running)


@long
def test_a_move_by_dump_takes_one_answer_and_copies_nothing_twice(site, hub):
    office, till = site.new("office").create(), site.new("till").create()
    office.add("Ada")
    till.add("Ben")
    running = ready(hub(hub_file(office, till)))
    until_names([office, till], "Ada", "Ben")
    until_healthy(running)
    running.stop()
    site.load(moved := site.new("till"), site.dump(till))
    office.add("Cleo")
    moved("UPDATE customers SET email = 'ben@example.org' WHERE name = 'Ben'")
    running = hub(hub_file(office, moved))
    (question,) = questions(running)
    assert "the latest mark of this hub" in question["reason"] and moved.names() == ["Ada", "Ben"]
    confirm(running, question)
    until_names([office, moved], "Ada", "Ben", "Cleo")
    moved.add("Dev")
    until_names([office, moved], "Ada", "Ben", "Cleo", "Dev")
    slots = "SELECT slot_name FROM pg_replication_slots WHERE database = current_database()"
    if site.kind == "postgres":  # the former database has another name, and so has its slot
        assert f"the replication slot {till(slots)[0][0]}." in str(status(running.pipeline.state)["warnings"])
    assert "till has moved away from" in str(status(running.pipeline.state)["leftovers"])
    running.config.path.write_text(hub_file(office, moved))
    urls = [] if site.kind == "sqlite" else [db.dsn if site.kind == "postgres" else db.url for db in (moved, till)]
    assert "the table crdtsync_hubs" in remove(running, unused=True, urls=urls)["systems"][0]["removed"]
    assert moved("SELECT hub FROM crdtsync_hubs") and not status(running.pipeline.state)["leftovers"]
    if site.kind == "postgres":
        assert (len(till(slots)), len(moved(slots))) == (0, 1)
    until_healthy(running)
    assert all_conflicts(running) == ["identity"]
    assert office("SELECT email FROM customers WHERE name = 'Ben'") == [("ben@example.org",)]


@long
def test_the_slot_on_a_former_server_is_named_until_it_is_removed(hub, postgres_server):
    slots = "SELECT slot_name FROM pg_replication_slots WHERE database = current_database()"
    with ExitStack() as stack:
        other = stack.enter_context(postgres.PostgresServer())
        stack.callback(postgres_server.drop_database, name := postgres_server.create_database())
        for each in (name, "copy"):  # both slots get one name
            postgres.execute(other.dsn(), f'CREATE DATABASE "{each}"')
        old, new = (Postgres("erp", each.dsn(name)) for each in (postgres_server, other))
        copy = Postgres("copy", other.dsn("copy"))
        copying(hub, old, copy).stop()
        run(other.bin / "psql", new.dsn, input=run(other.bin / "pg_dump", old.dsn))
        running = stack.enter_context(hub(one_way(new, copy)))
        running.config.path.write_text(one_way(new, copy))
        confirm(running, *questions(running))
        new.add("Ben")
        until_names([copy], "Ada", "Ben")

        for urls, error in (([], "Pass --url"), ([new.dsn], "that erp has now"), ([copy.dsn], "Another database")):
            attempt = removal(running, unused=True, urls=urls)
            attempt.plan()
            (outcome,) = attempt.carry_out()["systems"]
            assert error in outcome["error"] and f"the replication slot {old(slots)[0][0]}" in outcome["remove"]
            assert "Nobody reads the slot" in str(status(running.pipeline.state)["warnings"])
        remove(running, unused=True, force=True)
        until_healthy(running)
        remove(running, unused=True, urls=[old.dsn])
        assert (len(old(slots)), len(new(slots))) == (0, 1) and not old("SELECT * FROM pg_publication")
        assert not removal(running, unused=True, urls=[old.dsn]).plan()["systems"]


@long
def test_a_database_that_a_system_moves_back_to_is_not_removed(hub, tmp_path):
    erp, copy, new = (SQLite(name, tmp_path) for name in ("erp", "copy", "new"))
    copying(hub, erp, copy).stop()
    new.path.unlink()
    copy(f"VACUUM INTO '{new.path}'")
    new.name = "copy"
    for present, former, names in ((new, copy, ["Ada", "Ben"]), (copy, new, ["Ada", "Ben", "Cleo"])):
        with hub(one_way(erp, present)) as running:
            running.config.path.write_text(one_way(erp, present))
            asked = questions(running)
            assert all("has now" in each["error"] for each in removal(running, unused=True).plan()["systems"])
            confirm(running, *asked)
            erp.add(names[-1])
            until_names([present], *names)
            (left,) = status(running.pipeline.state)["leftovers"]
            assert f"moved away from {former.path}." in left["text"]


@long
def test_an_older_dump_in_a_running_source_is_a_restore(site, hub):
    erp, copy = site.new("erp"), site.new("copy")
    erp.settings = erp.settings.partition("\nslot = ")[0]  # the hub replaces only a slot that it has named itself
    running = copying(hub, erp, copy)
    dump, before = site.dump(erp), known.load(running.pipeline.state, "erp").counter
    erp.add("Ben")
    until_names([copy], "Ada", "Ben")
    until(lambda: known.load(running.pipeline.state, "erp").left > before, 90)  # in SQLite, at a quiet moment
    site.load(erp, dump)
    until(lambda: [row["kind"] for row in conflicts(running)] == ["held"])
    # MariaDB loads no dump in one transaction.  A hub that looks while its mark is missing asks until it is back.
    passing = ["identity"] if site.kind == "mariadb" else []
    assert all_conflicts(running) in (["held"], [*passing, "held"])
    assert "Ben" in copy.names()


@long
def test_a_restored_hub_reverts_nothing(site, hub, tmp_path):
    both = office, till = site.new("office").create(), site.new("till").create()
    text = hub_file(*both)
    office.add("Ada", "Ben")
    with crdtsync.open(tmp_path / "node") as node, ready(hub(text, node=node)):
        until_names(both, "Ada", "Ben")
        site.until_log_is_released(till)  # without the echo of its insert, the hub would ask about the missing row
    shutil.copytree(tmp_path / "node", tmp_path / "older")
    with crdtsync.open(tmp_path / "node") as node, hub(text, node=node) as running:
        office("DELETE FROM customers WHERE name = 'Ben'")
        till("UPDATE customers SET name = 'Ida' WHERE name = 'Ada'")
        office.add("Cleo")
        till.add("Dev")
        until_names(both, "Ida", "Cleo", "Dev")
        until_healthy(running)
        assert running.pipeline.state.rows.get(RESTORED) is None
    with crdtsync.open(tmp_path / "older") as node, hub(text, node=node) as running:
        until(lambda: running.pipeline.state.rows.get(RESTORED))
        until_healthy(running)
        till.add("Eve")
        until_names(both, "Ida", "Cleo", "Dev", "Eve")


@long
def test_a_hub_that_has_ended_while_it_replaced_its_slot_was_not_restored(hub, postgres_dsn, tmp_path, caplog):
    erp, copy = Postgres("erp", postgres_dsn), SQLite("copy", tmp_path)
    (running := copying(hub, erp, copy)).stop()
    postgres.drop_slots(postgres_dsn)
    erp("UPDATE customers SET name = 'Ben'")
    with (
        closing(connector_with_state(running.pipeline.config, "erp", running.pipeline.state)) as connector,
        closing(connector.stream(connector.stream_position())) as pages,
    ):
        assert next(pages).gaps  # there is a new slot now, but nothing stores this page
    running = hub(one_way(erp, copy))
    until_names([copy], "Ben")
    until_healthy(running)
    assert "restore" not in caplog.text


@long
def test_after_the_hubs_restore_one_answer_decides_the_rows_that_differ(site, hub, tmp_path):
    both = office, till = site.new("office").create(), site.new("till").create()
    text = hub_file(*both)
    office.add("Ada")
    with crdtsync.open(tmp_path / "node") as node, ready(hub(text, node=node)):
        until_names(both, "Ada")
    shutil.copytree(tmp_path / "node", tmp_path / "older")
    with crdtsync.open(tmp_path / "node") as node, hub(text, node=node) as running:
        till("UPDATE customers SET name = 'Eva'")
        until_names(both, "Eva")
        office("UPDATE customers SET name = 'Ida'")
        office("INSERT INTO customers (name) VALUES ('Cleo'), ('Dev')")
        until_names(both, "Ida", "Cleo", "Dev")
        until_healthy(running)
    till("UPDATE customers SET name = 'Late' WHERE name = 'Ida'")
    till("UPDATE customers SET name = 'Later' WHERE name = 'Cleo'")
    with crdtsync.open(tmp_path / "older") as node, hub(text, node=node) as running:
        store = running.pipeline.state
        until(lambda: views.questions(store))
        (question,) = views.questions(store)
        assert (question["held"], sorted(office.names())) == ({"customers": 2}, ["Cleo", "Dev", "Ida"])
        actions.resolve(store, question["id"], side="till", by="test", reason="Checked.")
        until_names(both, "Late", "Later", "Dev")
        until_healthy(running)
        assert not conflicts(running)


@long
def test_addresses_that_are_swapped_between_two_kinds_of_database_are_noticed(hub, request, tmp_path):
    with ExitStack() as stack:
        erp, shop = (Site(kind, request, tmp_path, stack).new(kind).create() for kind in ("postgres", "mariadb"))
        erp.add("Ada")
        with ready(hub(hub_file(erp, shop))):
            until_names([shop], "Ada")
        erp.name, shop.name = shop.name, erp.name
        with hub(hub_file(erp, shop)) as running:
            until(lambda: all_conflicts(running) == ["identity", "identity"])


def test_check_reports_one_database_under_two_names(site, tmp_path):
    erp, copy, path = site.new("erp").create(), site.new("copy").create(), tmp_path / "hub.toml"

    def findings(text):
        path.write_text(text)
        return " ".join(f"{row['level']}: {row['message']}" for row in check(path))

    assert "error" not in findings(one_way(erp, copy))
    copy.settings = erp.settings
    assert "error: copy and erp are the same database" in findings(one_way(erp, copy))


@long
def test_the_rows_of_a_target_without_the_mark_are_not_the_hubs(hub, tmp_path):
    erp, copy, new = (SQLite(name, tmp_path) for name in ("erp", "copy", "new"))
    copying(hub, erp, copy).stop()
    erp.add("Ben")
    new.name = "copy"
    new.create().add("Own")
    running = hub(one_way(erp, new) + 'existing = "ask"')
    confirm(running, *questions(running))
    until(lambda: [row["kind"] for row in conflicts(running)] == ["existing"])
    until_names([new], "Own", "Ben")


def test_a_file_that_is_replaced_under_a_running_hub_is_not_written(hub, tmp_path):
    erp, copy, other = (SQLite(name, tmp_path) for name in ("erp", "copy", "other"))
    other.create().add("Own")
    running = copying(hub, erp, copy)
    until_healthy(running)
    copy("PRAGMA wal_checkpoint(TRUNCATE)")
    other.path.rename(copy.path)
    erp("UPDATE customers SET name = 'Ben'")
    assert [row["kind"] for row in questions(running)] == ["identity"] and copy.names() == ["Own"]


@long
def test_a_role_that_may_not_leave_a_mark_works_without(hub, postgres_server, tmp_path):
    name = postgres_server.create_database()
    erp, copy = SQLite("erp", tmp_path).create(), Postgres("copy", postgres_server.dsn(name)).create()
    copy(f"CREATE ROLE {name} LOGIN; GRANT ALL ON customers TO {name}; REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    erp.add("Ada")
    running = hub(one_way(erp, Postgres("copy", postgres_server.dsn(name, name))))
    until_names([copy], "Ada")
    until_healthy(running)
    assert copy("SELECT to_regclass('crdtsync_hubs')") == [(None,)]


def reader_of(erp, server):
    """Return the database as a role sees it that may read the table and the log, and nothing else."""
    if isinstance(erp, MariaDB):
        name = erp.url.rpartition("/")[2]
        erp(f"CREATE USER {name}; GRANT SELECT ON customers TO {name}")
        erp(f"GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {name}")
        return MariaDB(erp.name, server.url(name, name))
    name = erp.dsn.rpartition("/")[2]
    erp(f"CREATE ROLE {name} LOGIN REPLICATION; GRANT SELECT ON customers TO {name}")
    erp("REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    erp("CREATE PUBLICATION crdtsync_erp FOR TABLE customers WITH (publish_via_partition_root = true)")
    return Postgres(erp.name, server.dsn(name, name))


def check_errors(folder, *databases):
    (folder / "hub.toml").write_text(one_way(*databases))
    return [row["message"] for row in check(folder / "hub.toml") if row["level"] == "error"]


@long
@pytest.mark.parametrize("site", ["postgres", "mariadb"], indirect=True)
def test_a_source_without_the_right_to_a_mark_fails_the_check_and_keeps_running(site, hub, monkeypatch):
    """Without a mark, a dump looks like edits if it is older than the change log, or bypasses the binary log."""
    monkeypatch.setattr(identity_guard, "REFUSED_SECONDS", 0)
    erp, copy = site.new("erp").create(), SQLite("copy", site.folder).create()
    reader = reader_of(erp, site.server)
    (error,) = check_errors(site.folder, reader, copy)
    running = hub(one_way(reader, copy))
    erp.add("Ada")
    until_names([copy], "Ada")
    erp(error.rpartition("Run: ")[2])
    assert "restore" in error and check_errors(site.folder, reader, copy) == []
    erp.add("Ben")
    until(lambda: known.load(running.pipeline.state, "erp").left)


@long
@pytest.mark.parametrize("site", ["mariadb"], indirect=True)
def test_a_read_only_server_needs_no_right_to_a_mark(site):
    erp, copy = site.new("erp").create(), SQLite("copy", site.folder).create()
    reader = reader_of(erp, site.server)
    site.stack.callback(erp, "SET GLOBAL read_only = OFF")
    erp("SET GLOBAL read_only = ON")
    assert check_errors(site.folder, reader, copy) == []


@long
@pytest.mark.parametrize("site", ["postgres"], indirect=True)
def test_the_advice_for_the_mark_spares_subscribers_and_lifts_a_read_only_default(site):
    erp, copy = site.new("erp").create(), SQLite("copy", site.folder).create()
    reader = reader_of(erp, site.server)
    erp("CREATE PUBLICATION everything FOR ALL TABLES")
    erp(f"ALTER ROLE {erp.dsn.rpartition('/')[2]} SET default_transaction_read_only = on")
    for error in check_errors(site.folder, reader, copy):
        erp(error.rpartition("Run: ")[2])
    assert erp("SELECT relpersistence FROM pg_class WHERE relname = 'crdtsync_hubs'") == [("u",)]
    reader("INSERT INTO crdtsync_hubs VALUES ('hub', 'erp', 1)")
    assert check_errors(site.folder, reader, copy) == []


@long
@pytest.mark.parametrize("what", ["standby", "clone", "promoted clone"])
def test_at_a_new_address_a_standby_passes_and_a_clone_does_not(hub, tmp_path, what):
    with postgres.PostgresServer() as primary:
        erp, copy = Postgres("erp", primary.dsn()), SQLite("copy", tmp_path)
        running = copying(hub, erp, copy)
        with primary.backup(standby=what != "clone") as second:
            other = Postgres("erp", second.dsn())
            if what == "standby":
                primary.stop()
            if what != "clone":
                other("SELECT pg_promote()")
            if what == "promoted clone":
                promoted = other("SELECT extract(epoch FROM now())")[0][0]
                touch = "UPDATE customers SET email = clock_timestamp()"
                until(lambda: erp(touch) or known.load(running.pipeline.state, "erp").busy > promoted + 1)
            running.stop()
            other("UPDATE customers SET name = 'Ben'")
            running = hub(one_way(other, copy))
            if what == "standby":
                until_names([copy], "Ben")
                until_healthy(running)
            else:
                assert [row["kind"] for row in questions(running)] == ["identity"] and copy.names() == ["Ada"]
            running.stop()


@long
@pytest.mark.parametrize("kind", [mysql.MariaDBServer, mysql.MySQLServer])
def test_a_replica_takes_over_unasked(hub, tmp_path, kind):
    with kind(server_id=1) as primary, kind(server_id=2) as replica:
        if kind is mysql.MariaDBServer:
            source = f"MASTER TO MASTER_HOST='127.0.0.1', MASTER_PORT={primary.port}, MASTER_USER='root', "
            mysql.execute(replica.url(), f"CHANGE {source} MASTER_USE_GTID=slave_pos; START REPLICA")
        else:
            source = f"SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={primary.port}, SOURCE_USER='root', "
            mysql.execute(replica.url(), f"CHANGE REPLICATION {source} SOURCE_AUTO_POSITION=1; START REPLICA")
        name = primary.create_database()
        erp, copy = MariaDB("erp", primary.url(name)), SQLite("copy", tmp_path)
        copying(hub, erp, copy).stop()
        erp("CREATE TABLE last (id int PRIMARY KEY)")
        until(lambda: mysql.execute(replica.url(), "SELECT 1 FROM information_schema.tables WHERE table_name = 'last'"))
        mysql.execute(replica.url(), "STOP REPLICA")
        (other := MariaDB("erp", replica.url(name)))("UPDATE customers SET name = 'Ben'")
        running = hub(one_way(other, copy))
        until_names([copy], "Ben")
        until_healthy(running)
        running.stop()


@long
def test_a_hub_without_identities_notices_swapped_addresses_by_its_position(hub, tmp_path):
    with postgres.PostgresServer() as first, postgres.PostgresServer() as second:
        erp, copy = Postgres("erp", first.dsn()), Postgres("copy", second.dsn())
        (running := copying(hub, erp, copy)).stop()
        running.pipeline.state.rows.delete_all([known.KNOWN + "erp", known.KNOWN + "copy"])
        running = hub(one_way(Postgres("erp", second.dsn()), Postgres("copy", first.dsn())))
        questions(running, 2)
        running.stop()
        until_healthy(running := hub(one_way(erp, copy)))
        running.stop()


@long
@pytest.mark.parametrize("mode", ["transaction", "session"])
def test_a_pooler_that_shares_sessions_is_refused_before_anything_is_set(hub, postgres_server, tmp_path, mode):
    name, settings = postgres_server.create_database(), "SELECT name, setting FROM pg_settings"
    erp, copy = SQLite("erp", tmp_path).create(), Postgres("copy", postgres_server.dsn(name)).create()
    erp.add("Ada")
    with PgBouncer(postgres_server, mode) as pool:
        pooled = Postgres("copy", pool.dsn(name))
        before, running = pooled(settings), hub(one_way(erp, pooled))
        if mode == "session":
            until_names([copy], "Ada")
        else:
            until(lambda: "pool_mode = session" in errors(running))
        assert pooled(settings) == before
        running.stop()
