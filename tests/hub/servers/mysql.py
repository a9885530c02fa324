"""MariaDB and MySQL servers with a binary log.

The tests of the hub share one of each kind, and each gets a database of its own.  MySQL is installed only for tests
that are marked `long`.  So are the newest releases of both, which run with the settings of a hosted service.

HUB_TEST_MARIADB=mariadb11 and HUB_TEST_MYSQL=mysql9 run any test on those releases, with the usual settings.
"""

import itertools
import os
import shutil
import signal
import subprocess
from contextlib import closing
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest

from tests.hub.servers import Server, absent, installed, output_of, program
from tests.system.integration.waiting import until

try:
    import pymysql
except ImportError:
    pymysql = None

SETTINGS = {
    "bind-address": "127.0.0.1",
    "socket": "server.sock",
    "skip-name-resolve": "ON",
    "server-id": 1,
    "log-bin": "bin",
    "relay-log": "relay",
    "binlog-format": "ROW",
    "binlog-row-metadata": "FULL",
    "character-set-server": "utf8mb4",
    "performance-schema": "OFF",
    "innodb-buffer-pool-size": "64M",
    "innodb-flush-log-at-trx-commit": 2,  # the tests kill the server, not the machine
    "sync-binlog": 0,
}


def connect(url, **options):
    """A connection in autocommit mode, which takes several statements at once."""
    parts = urlsplit(url)
    return pymysql.connect(
        host=parts.hostname,
        port=parts.port,
        user=parts.username,
        password=unquote(parts.password or ""),
        database=parts.path[1:] or None,
        autocommit=True,
        ssl_disabled=True,
        client_flag=pymysql.constants.CLIENT.MULTI_STATEMENTS,
        **options,
    )


def execute(url, statement, parameters=None):
    """Run SQL in a session of its own, and return the rows of the last statement that has any."""
    with closing(connect(url)) as connection:
        cursor, rows = connection.cursor(), None
        cursor.execute(statement, parameters or None)
        while True:
            rows = list(cursor.fetchall()) if cursor.description else rows
            if not cursor.nextset():
                return rows


def purge_log(url):
    """Remove all of the binary log.  The server keeps a file while a replica reads it, or a recovery could need it."""
    end_log_readers(url)
    execute(url, "FLUSH LOCAL BINARY LOGS")

    def is_purged():
        execute(url, f"PURGE BINARY LOGS TO '{execute(url, 'SHOW BINARY LOGS')[-1][0]}'")
        return len(execute(url, "SHOW BINARY LOGS")) == 1

    until(is_purged, 30)


def end_log_readers(url):
    for session, *_ in execute(url, "SELECT id FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'"):
        end_session(url, session)


def end_session(url, session):
    try:
        execute(url, f"KILL {session}")
    except pymysql.MySQLError:  # it has just ended
        pass


class _Server(Server):
    """Keyword arguments are server options, with _ for -.  None leaves one out."""

    unprivileged = True
    start_seconds = 120
    scheme = ""
    own_settings = {}
    key_rules = ()  # the settings by which it wants a primary key in each table

    def __init__(self, **settings):
        if pymysql is None:
            absent("PyMySQL is not installed (pip install '.[mysql]')")
        self.program = self.find_program()
        super().__init__()
        given = {name.replace("_", "-"): value for name, value in settings.items()}
        self.settings, self.numbers = {**SETTINGS, **self.own_settings, **given}, itertools.count()

    def url(self, database="mysql", user="root"):
        return f"{self.scheme}://{user}@127.0.0.1:{self.port}/{database}"

    def command(self):
        options = [f"--{name}={value}" for name, value in self.settings.items() if value is not None]
        return [self.program, *self.folder_options(), f"--port={self.port}", *options]

    def folder_options(self):
        return ["--no-defaults", f"--datadir={self.folder / 'data'}", f"--tmpdir={self.folder}"]

    def ready(self):
        try:
            return super().ready() and bool(execute(self.url(), "SELECT 1"))
        except pymysql.OperationalError:
            return False

    def start(self):
        if not (self.folder / "data").exists():
            self.initialise()
        super().start()

    def run(self, *command, **options):
        done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, **self.user, **options)
        if done.returncode:
            raise RuntimeError(f"{command[0]} failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")

    def stop(self):
        """A clean shutdown."""
        self.process.send_signal(signal.SIGTERM)
        self.process.wait()
        self.process = None

    def save(self):
        """Keep a snapshot of the disk.  The server must be stopped."""
        self.run("cp", "-a", "data", "snapshot")

    def restore(self):
        """Go back to the snapshot."""
        self.kill()
        shutil.rmtree(self.folder / "data")
        (self.folder / "snapshot").rename(self.folder / "data")
        self.start()

    def create_database(self, name=None):
        name = name or f"test{next(self.numbers)}"
        execute(self.url(), f"CREATE DATABASE {name}")
        return name

    def drop_database(self, name):
        """The sessions and transactions that still use it end first, since their locks would hold that up."""
        for (session,) in execute(self.url(), "SELECT id FROM information_schema.processlist WHERE db = %s", (name,)):
            end_session(self.url(), session)
        for *_, prepared in execute(self.url(), "XA RECOVER"):
            execute(self.url(), "XA ROLLBACK %s", (prepared,))
        execute(self.url(), f"SET foreign_key_checks = 0, lock_wait_timeout = 30; DROP DATABASE IF EXISTS {name}")


class MariaDBServer(_Server):
    scheme = "mariadb"
    installation = os.environ.get("HUB_TEST_MARIADB")  # as `.ci/servers` names it; None for the system's own
    own_settings = {"innodb-log-file-size": "16M", "log-slave-updates": "ON"}

    def find_program(self):
        if not self.installation:
            return Path(program("mariadbd", "/usr/sbin", advice="apt-get install mariadb-server"))
        path = installed(self.installation) / "usr/sbin/mariadbd"
        return path if path.exists() else absent(f"This MariaDB is not installed (.ci/servers {self.installation})")

    def folder_options(self):
        return [*super().folder_options(), *([f"--basedir={self.program.parents[1]}"] if self.installation else [])]

    def initialise(self):
        installer = program(
            "mariadb-install-db", self.program.parents[1] / "bin", advice="apt-get install mariadb-server"
        )
        options = ["--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve"]
        small = ["--innodb-log-file-size=16M", "--innodb-flush-log-at-trx-commit=2", "--debug-no-sync"]
        self.run(installer, *self.folder_options(), *options, *small)

    def dump(self, name):
        """Return a backup of a whole database."""
        return output_of("mariadb-dump", *self._client_options(), "--single-transaction", name)

    def load(self, name, dump):
        output_of("mariadb", *self._client_options(), name, given=dump)

    def _client_options(self):
        return "--no-defaults", "--host=127.0.0.1", f"--port={self.port}", "--user=root"


class MySQLServer(_Server):
    scheme = "mysql"
    installation = os.environ.get("HUB_TEST_MYSQL", "mysql")  # as `.ci/servers` names it
    own_settings = {
        "mysqlx": "OFF",
        "gtid-mode": "ON",
        "enforce-gtid-consistency": "ON",
        "innodb-redo-log-capacity": "16M",
    }

    def find_program(self):
        path = installed(self.installation) / "bin/mysqld"
        return path if path.exists() else absent("MySQL is not installed (.ci/servers --long)")

    def initialise(self):
        script = self.folder / "accounts.sql"
        script.write_text("CREATE USER root@'127.0.0.1';\nGRANT ALL ON *.* TO root@'127.0.0.1' WITH GRANT OPTION;\n")
        options = ["--initialize-insecure", f"--init-file={script}", "--innodb-redo-log-capacity=16M"]
        self.run(self.program, *self.folder_options(), *options)


class MySQL9Server(MySQLServer):
    installation = "mysql9"


class _Hosted(_Server):
    """It has its `key_rules` on, and trusts its users' triggers."""

    def __init__(self):
        super().__init__(log_bin_trust_function_creators="ON", **dict.fromkeys(self.key_rules, "ON"))

    def customer_of(self, database):
        """Return the URL of a user who owns a database and may read the log, and has no other privilege."""
        user = f"customer_{database}"
        rights = f"GRANT ALL ON {database}.* TO {user}; GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {user}"
        execute(self.url(), f"CREATE USER {user}; {rights}")
        return self.url(database, user)


class HostedMySQLServer(_Hosted, MySQL9Server):
    key_rules = ("sql_require_primary_key", "sql_generate_invisible_primary_key")


class HostedMariaDBServer(_Hosted, MariaDBServer):
    installation, key_rules = "mariadb11", ("innodb_force_primary_key",)


def fresh_database(server):
    name = server.create_database()
    yield server.url(name)
    if server.process is None:
        server.start()
    server.drop_database(name)


@pytest.fixture(scope="session")
def mariadb_server():
    with MariaDBServer() as server:
        yield server


@pytest.fixture
def mariadb_url(mariadb_server):
    """The URL of a fresh database, for its superuser."""
    yield from fresh_database(mariadb_server)


@pytest.fixture(scope="session")
def mysql_server():
    with MySQLServer() as server:
        yield server


@pytest.fixture
def mysql_url(mysql_server):
    """The URL of a fresh database, for its superuser."""
    yield from fresh_database(mysql_server)


@pytest.fixture(scope="session")
def mysql9_server():
    with MySQL9Server() as server:
        yield server


@pytest.fixture(scope="session")
def hosted_mysql_server():
    with HostedMySQLServer() as server:
        yield server


@pytest.fixture(scope="session")
def hosted_mariadb_server():
    with HostedMariaDBServer() as server:
        yield server
