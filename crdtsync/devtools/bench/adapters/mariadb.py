"""MariaDB as the source of the table of orders, with a server of its own on loopback for each sample."""

from __future__ import annotations

import getpass
import importlib.util
import shutil
import subprocess
from contextlib import closing
from datetime import UTC
from importlib import import_module
from pathlib import Path
from typing import Any

from crdtsync.devtools.bench.adapters.orders import COLUMNS, NEW, PAID, TABLE
from crdtsync.devtools.bench.adapters.servers import program, wait_until
from crdtsync.devtools.bench.adapters.table_copies import HubOneWay
from crdtsync.devtools.ports import LOOPBACK, free_port

SETTINGS = {
    "bind-address": LOOPBACK,
    "socket": "server.sock",
    "skip-name-resolve": "ON",
    "server-id": 1,
    "log-bin": "bin",
    "binlog-format": "ROW",
    "binlog-row-metadata": "FULL",
    "userstat": "ON",  # counts the changed rows of each table
    "character-set-server": "utf8mb4",
    "default-time-zone": "+00:00",
    "net-write-timeout": 3600,  # the reader is suspended while its backlog is written
    "innodb-flush-log-at-trx-commit": 2,  # the reader is measured, not the source's disk
}
DEFINITION = """
    id bigint PRIMARY KEY, customer text, email text, status text, quantity integer, total decimal(12, 2),
    gift boolean, placed_at timestamp(6) NULL"""
NEW_ROW = f"""
    seq, concat('Customer ', seq % 9973), concat(left(md5(seq), 12), '@example.com'), '{NEW}', 1 + seq % 20,
    (100 + seq * 7919 % 99900) / 100, seq % 7 = 0,
    timestamp '2024-01-01 00:00:00' + INTERVAL seq * 1000123 MICROSECOND"""


def _server_program() -> str:
    return program("mariadbd") or shutil.which("mariadbd", path="/usr/sbin") or ""


def missing() -> str:
    """Return why MariaDB cannot be used here, or "" if it can."""
    if importlib.util.find_spec("pymysql") is None:
        return "the package PyMySQL is not installed"
    is_installed = _server_program() and program("mariadb-install-db")
    return "" if is_installed else "MariaDB is not installed (apt-get install mariadb-server)"


class MariaDB:
    """A running server, on which the statements of `setup` have run."""

    def __init__(self, directory: Path, *setup: str) -> None:
        self._driver: Any = import_module("pymysql")
        self.port = free_port()
        directory.mkdir(parents=True, exist_ok=True)
        common = ["--no-defaults", f"--datadir={directory.absolute()}", f"--user={getpass.getuser()}"]
        # Servers must not share a tmpdir: each one deletes all temporary tables in it when it starts.
        common.append(f"--tmpdir={directory.absolute()}")
        quiet: dict[str, Any] = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        install = ["--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve"]
        subprocess.run([program("mariadb-install-db"), *common, *install], check=True, **quiet)
        options = [f"--{name}={value}" for name, value in (SETTINGS | {"port": self.port}).items()]
        self.process = subprocess.Popen([_server_program(), *common, *options], **quiet)
        try:
            wait_until(self._connect, "MariaDB does not answer.", self.process, 120)
            for statement in setup:
                self.query(statement)
        except BaseException:
            self.close()
            raise

    def _connect(self) -> bool:
        try:
            self._connection = self._driver.connect(
                host=LOOPBACK, port=self.port, user="root", autocommit=True, ssl_disabled=True
            )
        except self._driver.OperationalError:
            return False
        return True

    def query(self, statement: str) -> list[tuple[Any, ...]]:
        with self._connection.cursor() as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


class MariaDBOrders(MariaDB):
    """A running server with the table of `orders.Orders`, which is created empty."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, "CREATE DATABASE bench", "USE bench", f"CREATE TABLE {TABLE} ({DEFINITION})")
        self.url = f"mariadb://root@{LOOPBACK}:{self.port}/bench"

    def insert(self, ids: range, at_once: int) -> None:
        """Add rows, `at_once` in a transaction."""
        for low in ids[::at_once]:
            self.query(f"INSERT INTO {TABLE} SELECT {NEW_ROW} FROM seq_{low}_to_{min(low + at_once, ids.stop) - 1}")

    def update(self, ids: range, at_once: int) -> None:
        """Change the status of each row, `at_once` rows in a transaction."""
        for low in ids[::at_once]:
            self.query(
                f"UPDATE {TABLE} SET status = '{PAID}' WHERE id >= {low} AND id < {min(low + at_once, ids.stop)}"
            )

    def versions(self) -> object:
        """Count the changes of this table only: the hub renews its own mark in another."""
        changed = f"table_name = '{TABLE}' AND rows_changed > 0"
        return self.query(f"SELECT rows_changed FROM information_schema.table_statistics WHERE {changed}")

    def all_rows(self) -> list[dict[str, Any]]:
        """Return what `Orders.rows` does."""
        found = self.query(f"SELECT {', '.join(COLUMNS)} FROM {TABLE} ORDER BY id")
        rows = [dict(zip(COLUMNS, row, strict=True)) for row in found]
        return [row | {"placed_at": row["placed_at"].replace(tzinfo=UTC)} for row in rows]


class HubFromMariaDB(HubOneWay):
    """The one-way hub, which reads MariaDB in place of the first PostgreSQL server."""

    title = "crdtsync hub, MariaDB to PostgreSQL, one way"
    durability = "synced with the position in the binary log"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        try:
            self._mariadb = self._resources.enter_context(closing(MariaDBOrders(directory / "mariadb")))
        except BaseException:
            self.close()
            raise
        self.written = self._mariadb

    @classmethod
    def missing(cls) -> str:
        return missing() or super().missing()

    def settings(self, name: str) -> str:
        return f'type = "mariadb"\nurl = "{self._mariadb.url}"' if name == "source" else super().settings(name)

    def start(self) -> None:
        self.launch()
        self.hub.wait_until_idle()  # its backfill has waited for the stream

    def settle(self) -> None:
        self.hub.wait_until_idle()

    def is_equal(self) -> bool:
        return self._mariadb.all_rows() == self.target.rows(range(1 << 62))
