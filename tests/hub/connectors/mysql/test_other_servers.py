"""Hosted services, other releases and damaged logs.  A local server plays each, with the difference put in."""

import re

import pytest

from crdtsync.hub import Unavailable
from crdtsync.hub.connectors.mysql import row_events, services, table_maps
from crdtsync.hub.connectors.mysql.binlog import HEADER, KIND_AT
from crdtsync.hub.connectors.mysql.decoder import Decoder
from crdtsync.hub.connectors.mysql.sessions import Server
from tests.hub.connectors.mysql import test_cascades
from tests.hub.connectors.mysql.support import ITEMS, flow
from tests.hub.servers.mysql import purge_log

SIGNS_OF = {
    "parameter group": ("basedir", "/rdsdbbin/mysql-8.4.3.R1/"),
    "cluster's parameter group": ("aurora_version", "3.08.0"),
    "database flags": ("version", "8.0.41-google"),
    "server parameters": ("aad_auth_only", "OFF"),
}


@pytest.fixture
def site(site_at, mariadb_url):
    return site_at(mariadb_url)


def pose_as(monkeypatch, place):
    variables = dict([("basedir", "/usr"), ("version", "8.4.3"), SIGNS_OF[place]])
    monkeypatch.setattr(
        services,
        "SIGNS",
        " UNION ".join(f"SELECT {pair!r}".replace("(", "").replace(")", "") for pair in variables.items()),
    )


@pytest.mark.parametrize("place", SIGNS_OF)
def test_a_hosted_service_gets_no_statement_that_it_refuses(site, monkeypatch, place):
    site.run(ITEMS)
    pose_as(monkeypatch, place)
    monkeypatch.setattr(services, "amazon_retention", lambda _: 168)
    try:
        site.run("SET GLOBAL binlog_row_metadata = MINIMAL")
        (problem,) = site.connector(flow("items")).check()
    finally:
        site.run("SET GLOBAL binlog_row_metadata = FULL")
    assert f"{place}, set binlog_row_metadata = FULL" in problem.message and "SET " not in problem.message


def test_amazons_own_retention_is_checked_and_the_advice_works(site, monkeypatch):
    name = site.url.rpartition("/")[2]
    site.run(f"""{ITEMS}; CREATE TABLE kept (name text, hours text);
        INSERT INTO kept VALUES ('binlog retention hours', NULL);
        CREATE PROCEDURE mysql.rds_show_configuration() SELECT *, 'about it' FROM {name}.kept;
        CREATE PROCEDURE mysql.rds_set_configuration(n text, h int) UPDATE {name}.kept SET hours = h WHERE name = n;
        CREATE USER {name}; GRANT ALL ON {name}.* TO {name};
        GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {name}
    """)
    pose_as(monkeypatch, "parameter group")
    try:
        (problem,) = site.connector(flow("items")).check()
        assert problem.warning and "for 0 hours" in problem.message
        (problem,) = site.connector(flow("items"), site.url.replace("root", name)).check()
        site.run(re.split("run: ", problem.message)[-1])
        assert site.connector(flow("items"), site.url.replace("root", name)).check() == []
    finally:
        site.run(f"DROP USER {name}; DROP PROCEDURE mysql.rds_show_configuration")
        site.run("DROP PROCEDURE mysql.rds_set_configuration")


def table_map(signs):
    """Of the table `items (made YEAR, a INT, b INT UNSIGNED)`."""
    names = b"\x04made\x01a\x01b"
    fields = bytes([table_maps.SIGNS, 1, signs, table_maps.NAMES, len(names)]) + names
    return bytes(HEADER + 8) + b"\x01d\0\x05items\0" + bytes([3, 13, 3, 3, 0, 7]) + fields


@pytest.mark.parametrize("signs", [0b0100_0000, 0b1010_0000], ids=["no bit for a YEAR", "a bit"])
def test_integers_after_a_year_keep_their_signs_on_every_release_of_mysql_8_0(site, signs):
    site.run("CREATE TABLE items (made YEAR, a INT, b INT UNSIGNED)")
    server, tables = Server(False, (8, 0), "", False, 0), site.connector(flow("items"))._schema.tables
    columns = table_maps.columns_in(table_map(signs), server, tables.get("items"))
    assert [column.name for column in columns if column.unsigned] == ["b"]
    site.run("ALTER TABLE items DROP b")
    with pytest.raises(table_maps.Unreadable, match="YEAR"):
        table_maps.columns_in(table_map(signs), server, tables.get("items"))


def test_a_damaged_event_is_not_passed_on_and_the_advice_gets_past_it(site, mariadb_server):
    site.run(ITEMS)
    stream = site.follow(flow("items"))
    position = stream.position
    stream.close()
    stream.connector.close()
    site.run("INSERT INTO items VALUES (1, 'original', 1)")
    path = mariadb_server.folder / "data" / site.run("SHOW BINARY LOGS")[-1][0]
    with path.open("r+b") as file:
        file.seek(path.read_bytes().rindex(b"original"))
        file.write(b"O")
    try:
        with pytest.raises(Unavailable, match="checksum"):
            site.follow(flow("items"), position).read()
    finally:
        purge_log(site.url)
    assert site.follow(flow("items"), position).take_gaps() == [("lost", "")]


@pytest.mark.long
def test_no_cascade_is_inferred_from_an_event_of_a_server_that_logs_them(site_at, mysql_url, monkeypatch):
    def flagged(decoder, event, feed=Decoder.feed):
        if event[KIND_AT] in row_events.OPERATIONS:
            event = (
                event[: row_events.FLAGS_AT]
                + bytes([event[row_events.FLAGS_AT] | 16])
                + event[row_events.FLAGS_AT + 1 :]
            )
        feed(decoder, event)

    monkeypatch.setattr(Decoder, "feed", flagged)
    site = site_at(mysql_url)
    site.run(test_cascades.TABLES)
    stream = site.follow(test_cascades.FLOWS)
    site.run("BEGIN; DELETE FROM orders WHERE id = 2; COMMIT")
    assert [(event.resource, event.type) for event in stream.read()] == [("orders", "delete")]
    assert stream.take_gaps() == []
