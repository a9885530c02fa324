"""Servers that have too few connections, or are standbys."""

import pytest

from crdtsync.hub.connectors.mysql import replicas
from crdtsync.hub.runtime import pulses
from tests.hub.helpers import until
from tests.hub.servers import mysql, postgres
from tests.hub.whole_databases.databases import Database, MariaDB, Postgres, call, has, init, status_of

NOTES = ("CREATE TABLE note (id int PRIMARY KEY)", "INSERT INTO note VALUES (1)")


def said(done):
    return " ".join((done.out + done.err).split())


def check(folder):
    return call("hub", "check", str(folder / "hub.toml"))


@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_the_check_says_that_a_role_has_too_few_connections_and_its_advice_works(two_sites, kind, tmp_path):
    sites = two_sites(kind)
    sites.near.run(*NOTES)
    if kind == "postgres":
        sites.far.run("CREATE ROLE narrow LOGIN CONNECTION LIMIT 2", "GRANT ALL ON SCHEMA public TO narrow")
        url, removal = sites.far.url.replace("postgres@", "narrow@"), ["DROP OWNED BY narrow", "DROP ROLE narrow"]
    else:
        sites.far.run(
            "CREATE USER narrow@'127.0.0.1' WITH MAX_USER_CONNECTIONS 2", "GRANT ALL ON * TO narrow@'127.0.0.1'"
        )
        url, removal = sites.far.url.replace("root@", "narrow@"), ["DROP USER narrow@'127.0.0.1'"]
    try:
        assert "allows 2 connections, and the hub needs 3" in said(init(tmp_path, sites.near, Database(url)))
        done = check(tmp_path)
        assert done.code
        sites.far.run(said(done).partition("As an administrator, run: ")[2].partition(";")[0])
        assert "connections," not in said(check(tmp_path))
    finally:
        sites.far.run(*removal)


@pytest.mark.long
def test_init_names_a_standby_and_a_small_server(postgres_dsn, tmp_path):
    with postgres.PostgresServer(max_connections=5) as primary:
        Postgres(primary.dsn()).run(*NOTES)
        with primary.backup(standby=True) as standby:
            text = said(init(tmp_path, Postgres(standby.dsn()), Postgres(postgres_dsn)))
            assert "The server is a standby" in text and "max_connections = 6" in text
            assert check(tmp_path).code


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "user"), [(mysql.MariaDBServer, "root"), (mysql.MariaDBServer, "reader"), (mysql.MySQLServer, "reader")]
)
def test_the_status_is_not_healthy_while_a_replica_has_stopped(hub, postgres_dsn, tmp_path, monkeypatch, kind, user):
    monkeypatch.setattr(replicas, "REPLICA_SECONDS", 0)
    monkeypatch.setattr(pulses, "PAUSE_WITH_STREAM", 0)
    with kind(server_id=1) as primary, kind(server_id=2, log_slave_updates="ON") as replica:
        source = f"SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {primary.port}, SOURCE_USER = 'root'"
        change = f"CHANGE REPLICATION SOURCE TO {source}, SOURCE_AUTO_POSITION = 1"
        if kind is mysql.MariaDBServer:
            change = f"CHANGE MASTER TO {source.replace('SOURCE', 'MASTER')}, MASTER_USE_GTID = slave_pos"
        mysql.execute(replica.url(), f"{change}; START REPLICA")
        name, copy = primary.create_database(), Postgres(postgres_dsn)
        grant = "GRANT SELECT, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO reader@'127.0.0.1'"
        MariaDB(primary.url(name)).run("CREATE USER reader@'127.0.0.1'", grant, *NOTES)
        has(direct := MariaDB(replica.url(name)), "SELECT id FROM note", [(1,)])
        assert "The server is a replica" in said(init(tmp_path, MariaDB(replica.url(name, user)), copy))
        running = hub((tmp_path / "hub.toml").read_text())
        has(copy, "SELECT id FROM note", [(1,)])

        for thread in ("IO_THREAD", "SQL_THREAD"):
            direct.run(f"STOP REPLICA {thread}")
            until(lambda: "stopped replicating" in str(status_of(running)["problems"]))
            assert "stopped replicating" in said(check(tmp_path))
            direct.run("START REPLICA")
            until(lambda: status_of(running)["healthy"])
        running.stop()
