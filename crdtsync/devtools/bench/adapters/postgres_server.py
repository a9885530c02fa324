"""PostgreSQL as the source of changes: a server of its own on loopback for each sample, with one table of records."""

from __future__ import annotations

import hashlib
import importlib.util
import os
import shutil
import signal
import subprocess
import tempfile
from importlib import import_module
from pathlib import Path
from typing import Any

from crdtsync.devtools.bench.adapters.servers import program, wait_until
from crdtsync.devtools.bench.datasets import FIELDS, VALUE_BYTES, Record
from crdtsync.devtools.ports import LOOPBACK, free_port

NOBODY = 65534  # PostgreSQL refuses to run as root
TABLE = "records"
UPDATED = FIELDS[0]  # the column that `update` changes
SETTINGS = {
    "listen_addresses": LOOPBACK,
    "unix_socket_directories": "",
    "wal_level": "logical",
    "wal_sender_timeout": 0,  # a reader is suspended while its backlog is written
    "max_wal_size": "8GB",
    "fsync": "off",  # the readers are measured, not the source's disk
}


def binaries() -> Path | None:
    """Return the folder of the server's programs. Debian keeps them off the PATH."""
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: float(path.parts[-3]))
    found = debian[-1] if debian else program("initdb")
    return Path(found).resolve().parent if found else None


def missing() -> str:
    """Return why PostgreSQL cannot be used here, or "" if it can."""
    if importlib.util.find_spec("psycopg2") is None:
        return "the package psycopg2 is not installed"
    return "" if binaries() else "PostgreSQL is not installed (apt-get install postgresql)"


def record(number: int, *, updated: bool = False) -> Record:
    """Return the row that `Postgres.insert` writes, computed independently of the server."""
    salts = {field: "new" if updated and field == UPDATED else field for field in FIELDS}
    return {
        field: hashlib.sha512(f"{salt}{number}".encode()).hexdigest()[:VALUE_BYTES] for field, salt in salts.items()
    }


def _value(salt: str) -> str:
    return f"left(encode(sha512(('{salt}' || id)::bytea), 'hex'), {VALUE_BYTES})"


class Postgres:
    """A running server. Its rows have the ids 0, 1, 2 and so on, and ten columns of 100 bytes."""

    def __init__(self, directory: Path, *server_options: str) -> None:
        self._driver: Any = import_module("psycopg2")
        self._folder, self.port = directory / "postgres", free_port()
        user: dict[str, Any] = {}
        if os.geteuid() == 0:  # the sample's directory is closed to other users
            self._folder = Path(tempfile.mkdtemp(prefix="crdtsync-bench-postgres-"))
            os.chown(self._folder, NOBODY, NOBODY)
            user = {"user": NOBODY, "group": NOBODY, "extra_groups": []}
        self._folder.mkdir(parents=True, exist_ok=True)
        self.dsn = f"postgresql://postgres@{LOOPBACK}:{self.port}/postgres"
        programs, options = binaries() or Path(), {"cwd": self._folder, "stdout": subprocess.DEVNULL, **user}
        initdb = ["-D", "data", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"]
        subprocess.run([programs / "initdb", *initdb], check=True, **options)
        arguments = ["-D", "data", "-p", str(self.port), *(f"--{name}={value}" for name, value in SETTINGS.items())]
        arguments += server_options
        self.process = subprocess.Popen([programs / "postgres", *arguments], stderr=subprocess.DEVNULL, **options)
        try:
            wait_until(self._connect, "PostgreSQL does not answer.", self.process)
        except BaseException:
            self._stop()
            raise
        self._cursor = self._connection.cursor()
        self._cursor.execute(f"CREATE TABLE {TABLE} (id bigint PRIMARY KEY, {' text, '.join(FIELDS)} text)")

    def _connect(self) -> bool:
        try:
            self._connection = self._driver.connect(self.dsn)
        except self._driver.OperationalError:
            return False
        self._connection.autocommit = True
        return True

    def insert(self, ids: range, at_once: int) -> None:
        """Add rows, `at_once` in a transaction."""
        values = ", ".join(map(_value, FIELDS))
        self.in_transactions(
            f"INSERT INTO {TABLE} SELECT id, {values} FROM generate_series(low, high) id", ids, at_once
        )

    def update(self, ids: range, at_once: int) -> None:
        """Change one column of each row, `at_once` rows in a transaction."""
        statement = f"UPDATE {TABLE} SET {UPDATED} = {_value('new')} WHERE id BETWEEN low AND high"
        self.in_transactions(statement, ids, at_once)

    def update_one(self, id: int) -> None:
        """Change one column of one row, in one round trip."""
        self._cursor.execute(f"UPDATE {TABLE} SET {UPDATED} = {_value('new')} WHERE id = %s", (id,))

    def in_transactions(self, statement: str, ids: range, at_once: int) -> None:
        """Run a statement for each `at_once` ids, which it knows as `low` to `high`, and commit after each."""
        self._cursor.execute(f"""
            DO $$ DECLARE high bigint; BEGIN
                FOR low IN {ids.start}..{ids.stop - 1} BY {at_once} LOOP
                    high := least(low + {at_once}, {ids.stop}) - 1;
                    {statement};
                    COMMIT;
                END LOOP;
            END $$
        """)

    def query(self, statement: str, *arguments: object) -> list[tuple[Any, ...]]:
        """Run a statement, and return its rows if it has any."""
        self._cursor.execute(statement, arguments or None)
        return list(self._cursor.fetchall()) if self._cursor.description else []

    def log_position(self) -> str:
        """Return the end of the write-ahead log."""
        return str(self.query("SELECT pg_current_wal_lsn()")[0][0])

    def confirmed(self, position: str) -> bool:
        """Return whether the reader of every replication slot has confirmed the log up to a position."""
        return not self.query("SELECT 1 FROM pg_replication_slots WHERE confirmed_flush_lsn < %s", position)

    def streaming(self) -> bool:
        """Return whether a reader is streaming from a replication slot."""
        return bool(self.query("SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'"))

    def close(self) -> None:
        self._connection.close()
        self._stop()

    def _stop(self) -> None:
        self.process.send_signal(signal.SIGQUIT)  # SIGKILL would leave the backends behind
        self.process.wait()
        shutil.rmtree(self._folder, ignore_errors=True)
