"""The connector works under settings that hosted services and applications choose."""

import pytest

from crdtsync.hub.connectors.mysql import statements
from tests.hub.connectors.mysql.support import ITEMS, flow

pytestmark = pytest.mark.long


def test_columns_are_saved_where_each_table_needs_a_primary_key(site):
    setting = "innodb_force_primary_key" if site.is_mariadb else "sql_require_primary_key"
    site.run("CREATE TABLE a (id int AUTO_INCREMENT PRIMARY KEY, x int); INSERT INTO a VALUES (1, 5), (2, 5)")
    site.run(f"SET GLOBAL {setting} = ON")
    try:
        altering = site.connector(flow("a")).catalogue().alterations()
        for _ in range(2):
            altering.save_columns("a", ["id", "x"], "saved")
    finally:
        site.run(f"SET GLOBAL {setting} = OFF")
    assert site.run("SELECT id, x FROM saved ORDER BY id") == [(1, 5), (2, 5)]


def test_a_logged_statement_has_the_sql_mode_of_its_session(site, monkeypatch):
    site.run(ITEMS)
    stream, seen, parse = site.follow(flow("items")), [], statements.migration_in
    monkeypatch.setattr(statements, "migration_in", lambda statement: seen.append(statement) or parse(statement))
    site.run(r"SET sql_mode = 'NO_BACKSLASH_ESCAPES,ANSI_QUOTES'; ALTER TABLE items COMMENT 'C:\'")
    stream.read()
    modes = {each.sql_mode for each in seen if "C:" in each.text}
    assert modes == {statements.NO_BACKSLASH_ESCAPES | statements.ANSI_QUOTES}


def test_a_server_is_the_same_after_its_short_uuids_have_carried_into_their_time(site):
    site.run(ITEMS)

    def seen():
        connector = site.connector(flow("items"))
        return connector._db.running_process(), connector.data_epoch(connector.flows[0])

    before, time_bits = seen(), site.run("SELECT UUID_SHORT() >> 24")
    site.run("DO BENCHMARK(1 << 24, UUID_SHORT())")
    assert site.run("SELECT UUID_SHORT() >> 24") != time_bits and seen() == before
