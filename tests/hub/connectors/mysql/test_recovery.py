"""The stream tells a restart from a purged log, a failover and a restore, and its versions keep rising."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from crdtsync.hub import Unavailable
from crdtsync.hub.connectors.mysql import gtids, lineage
from crdtsync.hub.connectors.mysql.database import Database
from crdtsync.hub.connectors.mysql.settings import Settings
from crdtsync.hub.connectors.mysql.tables import Tables
from tests.hub.connectors.mysql.support import ITEMS, flow, put, scan
from tests.hub.contract import SECONDS
from tests.hub.servers.mysql import MariaDBServer, MySQLServer, execute, purge_log
from tests.system.integration.waiting import until

SERVERS = pytest.mark.parametrize("kind", [MariaDBServer, MySQLServer])
FLOW = flow("items")


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(lineage, "COMMIT_SECONDS", 0.05)
    monkeypatch.setattr("crdtsync.hub.connectors.sql.connector.RECOGNITION_SECONDS", 0.05)


def insert(site, *ids):
    site.run("; ".join(f"INSERT INTO items (id) VALUES ({id})" for id in ids))


def read_and_stop(site, position, *ids):
    """Follows the log from a position while rows are inserted."""
    with closing(site.follow(FLOW, position)) as stream:
        if ids:
            insert(site, *ids)
        return stream, stream.read()


def test_a_purged_log_is_a_gap_only_if_it_was_not_read(site):
    site.run(ITEMS)
    stream, (first,) = read_and_stop(site, None, 1)
    purge_log(site.url)
    stream, (second,) = read_and_stop(site, stream.position, 2)
    assert not stream.gaps
    insert(site, 3)
    purge_log(site.url)
    stream, (fourth,) = read_and_stop(site, stream.position, 4)
    assert (stream.take_gaps(), stream.pages[0].rescan) == ([("lost", "")], True)
    assert first.version < second.version < fourth.version


@pytest.mark.long
@SERVERS
@pytest.mark.parametrize("later_rows", [[], [7, 8, 9, 10]], ids=["behind", "overtaken"])
def test_a_restore_is_told_from_a_restart(site_at, kind, later_rows):
    with kind() as server:
        site = site_at(server.url(server.create_database()))
        site.run(ITEMS)
        stream, _ = read_and_stop(site, None, 1)
        server.stop()
        server.save()
        server.start()
        stream, before = read_and_stop(site, stream.position, 2, 3)
        assert (len(before), stream.gaps) == (2, [])
        server.restore()
        connector = site.connector(flow("items", "both"))
        connector.stream_position = lambda: stream.position
        if later_rows:
            insert(site, *later_rows)
        else:
            with pytest.raises(Unavailable, match="may have been restored"):
                connector.write(connector.flows[0], [put(5)])
        stream, (after,) = read_and_stop(site, stream.position, 4)
        assert stream.take_gaps() == [("restored", "")]
        assert before[-1].version < after.version < scan(connector)[0].version


@pytest.mark.long
@SERVERS
def test_a_replica_takes_over(site_at, kind):
    with kind() as primary, kind(server_id=2) as replica:
        name, is_mariadb = primary.create_database(), kind is MariaDBServer
        old, new = site_at(primary.url(name)), site_at(replica.url(name))
        old.run(ITEMS)
        source = f"SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {primary.port}, SOURCE_USER = 'root'"
        start = f"CHANGE REPLICATION SOURCE TO {source}, SOURCE_AUTO_POSITION = 1"
        if is_mariadb:
            start = f"CHANGE MASTER TO {source.replace('SOURCE', 'MASTER')}, MASTER_USE_GTID = slave_pos"
        execute(replica.url(), f"{start}; START REPLICA")
        early, (first,) = read_and_stop(old, None, 1)
        _, (second,) = read_and_stop(old, early.position, 2)
        until(lambda: (name,) in execute(replica.url(), "SHOW DATABASES") and new.run("SHOW TABLES"), SECONDS)
        until(lambda: len(new.run("SELECT id FROM items")) == 2, SECONDS)
        new.run("STOP REPLICA")
        late, (*_, lost) = read_and_stop(old, early.position, 3)

        stream, events = read_and_stop(new, early.position, 4)
        assert stream.take_gaps() == [("failover", "")]
        assert [event.data["id"] for event in events] == [2, 4]
        assert first.version < events[0].version == second.version

        stream, (event,) = read_and_stop(new, late.position, 5)
        assert stream.take_gaps() == [("restored", "")]
        assert lost.version < event.version


@pytest.mark.long
def test_a_replica_that_does_not_log_is_refused(site_at, mariadb_server):
    with MariaDBServer(server_id=2, log_slave_updates="OFF") as replica:
        site = site_at(replica.url())
        source = f"MASTER_HOST = '127.0.0.1', MASTER_PORT = {mariadb_server.port}, MASTER_USER = 'root'"
        ((end,),) = execute(mariadb_server.url(), "SELECT @@gtid_binlog_pos")
        site.run(f"SET GLOBAL gtid_slave_pos = '{end}'; CHANGE MASTER TO {source}, MASTER_USE_GTID = slave_pos")
        site.run("START REPLICA")
        until(lambda: any("log_slave_updates" in each.message for each in site.connector(FLOW).check()), SECONDS)


def test_domains_of_mariadb_count_together(site_at, mariadb_url):
    site = site_at(mariadb_url)
    site.run(ITEMS)
    stream = site.follow(FLOW)
    for id, domain in enumerate([5, 0, 5]):
        site.run(f"SET gtid_domain_id = {domain}; INSERT INTO items (id) VALUES ({id})")
    versions = [event.version for event in [*stream.read(), scan(site.connector(FLOW))[0]]]
    assert versions == sorted(set(versions)) and len(versions) == 4
    assert read_and_stop(site, stream.position)[0].gaps == []


def test_sets_of_gtids_take_numbers_in_any_order():
    server = "3e11fa47-71ca-11e1-9e33-c80aa9429562"
    done = gtids.Intervals(f"{server}:1-3:7:batch:1")
    for number in (5, 4, 4, 6, 9):
        done.add((server, number))
    assert (str(done), done.count) == (f"{server}:1-7:9-9,{server}:batch:1-1", 9)
    assert done.includes(gtids.Intervals(f"{server}:2-6")) and not done.includes(gtids.Intervals(f"{server}:7-9"))


def test_the_hub_holds_no_lock_while_it_waits_for_a_table_that_a_dump_loads(mariadb_url, tmp_path):
    """With a few sessions that wait for the table's flush, the server fails the dump's ENABLE KEYS as a deadlock."""
    loader = Database(Settings(url=mariadb_url), tmp_path)
    with ThreadPoolExecutor(1) as pool, closing(loader), loader.held(), closing(loader.another()) as db:
        loader.run([ITEMS, "LOCK TABLES items WRITE", "ALTER TABLE items DISABLE KEYS"])
        shown = "SHOW GLOBAL STATUS LIKE 'Com_show_create_table'"
        before = int(loader.texts(shown)[0][1])
        table = pool.submit(Tables(db).require, "items")
        until(lambda: int(loader.texts(shown)[0][1]) > before + 2, SECONDS)
        assert not table.done()
        loader.run(["ALTER TABLE items ENABLE KEYS", "UNLOCK TABLES"])
        assert "id" in table.result(SECONDS).columns
