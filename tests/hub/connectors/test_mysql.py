"""The contracts, on MariaDB and on MySQL."""

from contextlib import contextmanager
from functools import partial

import pytest

from tests.hub.connectors.sql_contract import Items, SqlContract
from tests.hub.servers.mysql import execute, purge_log

pytestmark = pytest.mark.long


class MySQLItems(Items):
    def __init__(self, url, relayed, port):
        self.url = url
        relayed_url, outage = relayed(url, port)
        system = f'type = "{url.partition(":")[0]}"\nurl = "{relayed_url}"'
        super().__init__(partial(execute, url), system, outage, "sku varchar(50) PRIMARY KEY")

    def put(self, *row):
        upsert = "ON DUPLICATE KEY UPDATE name = VALUES(name), quantity = VALUES(quantity)"
        self.run(f"INSERT INTO items (sku, name, quantity) VALUES (%s, %s, %s) {upsert}", row)

    @contextmanager
    def gap(self):
        yield
        purge_log(self.url)

    def lose_data(self):
        self.run("TRUNCATE items")


class TestMariaDB(SqlContract):
    @pytest.fixture
    def table(self, mariadb_server, mariadb_url, relayed):
        return MySQLItems(mariadb_url, relayed, mariadb_server.port)


class TestMySQL(SqlContract):
    @pytest.fixture
    def table(self, mysql_server, mysql_url, relayed):
        return MySQLItems(mysql_url, relayed, mysql_server.port)
