"""The settings, TLS, and the advice of `check`, which must work when it is followed."""

import re
import shutil
import socket

import pytest

from crdtsync.hub import Unavailable
from crdtsync.hub.connectors.mysql.settings import Settings
from tests.hub.connectors.mysql.support import ITEMS, flow, put
from tests.hub.servers.certificate import self_signed
from tests.hub.servers.mysql import MariaDBServer, MySQLServer

MAP = 'map = { title = "name" }'


def follow_advice(site, flows, url=None, **options):
    """Run the SQL of the findings until there are none.  Returns their messages."""
    messages = []
    for _ in range(4):
        problems = site.connector(flows, url, **options).check()
        if not problems:
            return " ".join(messages)
        for problem in problems:
            messages.append(problem.message)
            site.run(re.split(r"[Rr]un: ", problem.message)[-1])
    raise AssertionError(f"The advice does not help: {problems}")


@pytest.fixture
def guest(site):
    """The URL of a user who may only connect, with the password in it."""
    database = site.url.rpartition("/")[2]
    site.run(f"CREATE USER {database} IDENTIFIED BY 'pä/ss@word'; CREATE TABLE seen (id int)")
    site.run(f"GRANT SELECT ON seen TO {database}")
    yield site.url.replace("root", f"{database}:p%C3%A4%2Fss%40word")
    site.run(f"DROP USER {database}")


@pytest.mark.long
def test_the_advice_leads_from_nothing_to_a_working_flow(site, guest):
    site.run("CREATE TABLE parents (id int PRIMARY KEY); CREATE TABLE items (id text, parent int)")
    flows = flow("items", "both", more=MAP) + flow("past", "out", more=f'mode = "history"\n{MAP}')
    site.run(f"GRANT SELECT ON items TO {site.url.rpartition('/')[2]}")
    told = follow_advice(site, flows, guest)
    for finding in ("binary log", "crdtsync_marks", "lacks privileges", "no column 'name'", "not unique"):
        assert finding in told
    assert "crdtsync_marks" not in {name for (name,) in site.run("SHOW TABLES")}
    site.run("ALTER TABLE items ADD FOREIGN KEY (parent) REFERENCES parents (id) ON DELETE CASCADE")
    stream, connector = site.follow(flows, url=guest), site.connector(flows, guest)
    assert "cascade" in follow_advice(site, flows, guest)
    for each in connector.flows:
        assert connector.write(each, [put("a", name="b")])[0].status == "ok"
    assert [(event.data["name"], event.own) for event in stream.read()] == [("b", True)]
    assert connector.data_epoch(connector.flows[1]) == connector.data_epoch(connector.flows[1])


def test_the_advice_corrects_the_servers_settings(site):
    site.run(ITEMS)
    wrong = {"format": "MIXED", "row_image": "MINIMAL", "row_metadata": "MINIMAL", "expire_logs_seconds": 3600}
    try:
        site.run("; ".join(f"SET GLOBAL binlog_{name} = {value}" for name, value in wrong.items()))
        told = follow_advice(site, flow("items"))
    finally:
        site.run("SET GLOBAL binlog_format = ROW, GLOBAL binlog_row_image = FULL, GLOBAL binlog_row_metadata = FULL")
    assert all(f"binlog_{name}" in told for name in wrong)


def test_the_advice_converts_an_old_format_of_times(site_at, mariadb_url):
    site = site_at(mariadb_url)
    create = "CREATE TABLE items (id int PRIMARY KEY, made datetime(3))"
    site.run(f"SET GLOBAL mysql56_temporal_format = OFF; {create}; SET GLOBAL mysql56_temporal_format = ON")
    assert "old format" in follow_advice(site, flow("items"))


def test_only_a_history_table_needs_transactions(site):
    site.run("CREATE TABLE items (id int PRIMARY KEY) ENGINE = MyISAM; CREATE TABLE past (id int) ENGINE = MyISAM")
    assert site.connector(flow("items", "both")).check() == []
    assert "MyISAM" in follow_advice(site, flow("past", "out", more='mode = "history"'))


def test_a_binary_key_is_read_as_it_is_or_by_a_column_with_its_text(site):
    site.run("CREATE TABLE items (id binary(16) PRIMARY KEY)")
    assert site.connector(flow("items")).check() == []
    site.run("ALTER TABLE items ADD name char(32) AS (HEX(id)) VIRTUAL UNIQUE")
    assert site.connector(flow("items", key="name")).check() == []
    stream = site.follow(flow("items", key="name"))
    site.run("INSERT INTO items (id) VALUES (X'ab'); DELETE FROM items")
    names = [event.data["name"] for event in stream.read()]
    assert names == ["AB".ljust(32, "0")] * (2 if site.logs_former_generated_values else 1)
    assert stream.take_gaps() == ([] if site.logs_former_generated_values else [("lost", "items")])


def test_the_change_of_a_generated_key_is_never_missed(site):
    site.run(
        "CREATE TABLE items (id int PRIMARY KEY, n int, a int, b int AS (a + 1), name int AS (b * 2) STORED UNIQUE)"
    )
    site.run("INSERT INTO items (id, a) VALUES (1, 1)")
    stream = site.follow(flow("items", key="name"))
    site.run("UPDATE items SET n = 1")
    assert ([event.data["name"] for event in stream.read()], stream.gaps) == ([4], [])
    site.run("UPDATE items SET a = 2")
    (event,) = stream.read()
    expected = ({"name": 4}, set()) if site.logs_former_generated_values else (None, {("lost", "items")})
    assert event.data["name"] == 6 and (event.previous, set(stream.take_gaps())) == expected


def test_a_table_without_a_key_may_have_generated_columns(site):
    site.run("CREATE TABLE items (a int, b int AS (a + 1), c int AS (a * 2) STORED)")
    stream, seen = site.follow(flow("items", key="*")), []
    for statement in ("INSERT INTO items (a) VALUES (1)", "UPDATE items SET a = 2", "DELETE FROM items"):
        site.run(statement)
        seen += [(event.type, event.data["a"]) for event in stream.read()]
    assert (seen, stream.gaps) == ([("insert", 1), ("delete", 1), ("insert", 2), ("delete", 2)], [])


def test_a_wrong_password_is_not_shown(site, guest):
    with pytest.raises(Unavailable, match="Access denied") as failure:
        site.connector(flow("seen"), guest, 'password = "mistaken"').check()
    assert "mistaken" not in str(failure.value)


@pytest.mark.long
def test_a_server_that_does_not_answer_is_unavailable(site_at):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        site = site_at(f"mysql://root@127.0.0.1:{silent.getsockname()[1]}/erp")
        with pytest.raises(Unavailable, match="timed out"):
            site.connector(flow("items"), settings='timeout = "10ms"').check()


@pytest.mark.parametrize(
    ("url", "refusal"),
    [
        ("mysql://u:secret@db.example/erp", "plaintext"),
        ("mysql://u:secret@db.example/erp?ssl-mode=PREFERRED", "plaintext"),
        ("mysql://u:secret@127.0.0.1/erp?ssl-mode=on", "must be one of"),
        ("mysql://u:secret@127.0.0.1/erp?password=secret", "only the parameters"),
        ("mysql://u:secret/x@127.0.0.1/erp", "must have the form"),
        ("mysql://u:secret@127.0.0.1", "must have the form"),
        ("postgresql://u:secret@127.0.0.1/erp", "must have the form"),
    ],
)
def test_a_bad_url_is_refused_without_its_password(url, refusal):
    with pytest.raises(ValueError, match=refusal) as failure:
        Settings(url=url)
    assert "secret" not in str(failure.value)


def test_required_tls_never_falls_back(site_at, mariadb_url):
    with pytest.raises(Unavailable, match="SSL"):
        site_at(mariadb_url).connector(flow("items"), f"{mariadb_url}?ssl-mode=REQUIRED").check()


@pytest.mark.long
@pytest.mark.parametrize("kind", [MariaDBServer, MySQLServer])
def test_tls_and_a_server_without_its_log_or_gtids(site_at, kind, tmp_path):
    server = kind(log_bin=None) if kind is MariaDBServer else kind(gtid_mode="OFF", enforce_gtid_consistency="OFF")
    certificate, key = self_signed(server.folder)
    server.settings |= {"ssl-cert": certificate, "ssl-key": key}
    shutil.copy(certificate, tmp_path / "ca.crt")
    with server:
        site = site_at(server.url(server.create_database()))
        site.run("CREATE TABLE items (id int PRIMARY KEY, name longtext)")
        trusting = f"{site.url}?ssl-ca=ca.crt"
        connector = site.connector(flow("items", "out"), trusting)
        assert (connector.check(), connector.write(connector.flows[0], [put(1)])[0].status) == ([], "ok")
        with pytest.raises(Unavailable, match="certificate verify failed"):
            site.connector(flow("items"), f"{site.url}?ssl-mode=VERIFY_CA").check()
        if kind is MariaDBServer:
            (problem,) = site.connector(flow("items")).check()
            server.settings |= dict(
                each.replace("_", "-").split(" = ") for each in problem.message.split(": ")[1].split(", ")
            )
            server.stop()
            server.start()
        else:
            assert "gtid_mode is OFF" in follow_advice(site, flow("items"))
        stream = site.follow(flow("items"), url=trusting)
        site.run("UPDATE items SET name = REPEAT('x', 500000)")
        assert [len(event.data["name"]) for event in stream.read()] == [500_000]
