"""Peers from Debian's packages: Bucardo for changes in both directions, and pgloader for a copy from MariaDB."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import psutil

from crdtsync.devtools.bench.adapters import postgres_server, shop
from crdtsync.devtools.bench.adapters.hubs import WAIT_SECONDS
from crdtsync.devtools.bench.adapters.servers import program, version_of, wait_until
from crdtsync.devtools.bench.adapters.shop import PostgresShop
from crdtsync.devtools.bench.adapters.shop_copies import Dump, ShopCopy
from crdtsync.devtools.bench.adapters.shop_elsewhere import MariaDBShop
from crdtsync.devtools.ports import LOOPBACK
from crdtsync.errors import EnvironmentFault

BUCARDO_SETTINGS = {
    "mcp_loop_sleep": 0.02,  # the defaults of these four add up to a second before a backlog is noticed
    "ctl_sleep": 0.02,
    "kid_sleep": 0.02,
    "kid_nodeltarows_sleep": 0.02,
    "log_level": "terse",
    "mcp_dbproblem_sleep": 0,  # end with the servers, also if the sample is killed
}
LOAD = """
    LOAD DATABASE FROM {source} INTO {target}
    WITH workers = 4, concurrency = 1, prefetch rows = 25000, quote identifiers
    SET PostgreSQL PARAMETERS maintenance_work_mem TO '256MB'
    ALTER SCHEMA 'shop' RENAME TO 'public';
"""


def _run(command: list[str], directory: Path) -> None:
    """Run a peer's program with `directory` as its home, so that it neither reads nor writes the user's files."""
    environment = {"PATH": os.environ["PATH"], "HOME": str(directory), "PGBINDIR": str(postgres_server.binaries())}
    log = directory / "output.log"
    with log.open("w") as output:  # not a pipe, which a daemon would keep open
        done = subprocess.run(command, cwd=directory, env=environment, stdout=output, stderr=output)
    if done.returncode:
        raise EnvironmentFault(f"{Path(command[0]).name} failed: {log.read_text()[-1000:]}", changed="")


class Bucardo(Dump):
    """A sync with two sources, after a dump. Its own database is on the source's server."""

    title = "Bucardo, two-way"
    semantics = "triggers note the keys of changed rows; whole rows are copied, with no check of foreign keys"

    @classmethod
    def missing(cls) -> str:
        if reason := super().missing():
            return reason
        has_perl = any((postgres_server.binaries() or Path()).parent.glob("lib/**/plperl.so"))
        is_installed = program("bucardo") and has_perl
        return "" if is_installed else "Bucardo is not installed (apt-get install bucardo postgresql-plperl)"

    @classmethod
    def version(cls) -> str:
        return version_of("bucardo", "version", "--no-bucardorc", "--version")

    def copy(self) -> None:
        super().copy()
        self._home = self.directory.absolute() / "bucardo"
        self._home.mkdir()
        self._install()
        self._resources.callback(self._kill)
        self._command("start", f"--log-destination={self._home}")
        self.await_change()
        self.reader_pid = self._pids()[0]

    def _install(self) -> None:
        self.source.server.query("CREATE ROLE bucardo LOGIN SUPERUSER")
        self._command("install", "--batch", "--dbname=postgres", "--dbuser=postgres", f"--piddir={self._home}")
        files = {name: self._home / name for name in ("reason_file", "warning_file", "log_conflict_file")}
        self._command("set", *(f"{name}={value}" for name, value in (BUCARDO_SETTINGS | files).items()))
        for name, database in (("one", self.source), ("two", self.target)):
            address = f"host={LOOPBACK}", f"port={database.server.port}"
            self._command("add", "db", name, "dbname=shop", "user=postgres", *address)
        self._command("add", "table", *shop.TABLES, "db=one", "relgroup=shop")
        self._command("add", "sync", "shop", "relgroup=shop", "dbs=one:source,two:source")

    def _command(self, *arguments: str) -> None:
        server = [f"--dbhost={LOOPBACK}", f"--dbport={self.source.server.port}"]
        _run([program("bucardo"), "--no-bucardorc", *server, *arguments], self._home)

    def _pids(self) -> list[int]:
        """Return the ids of Bucardo's processes, with the parent of the others first."""
        files = sorted(self._home.glob("bucardo.*pid"), key=lambda path: path.name != "bucardo.mcp.pid")
        return [int(word) for path in files for word in path.read_text().split()[:1]]

    def _kill(self) -> None:
        """Bucardo runs in a session of its own, so its processes do not end with the sample's."""
        for pid in self._pids():
            with suppress(psutil.NoSuchProcess):
                if (process := psutil.Process(pid)).cwd() == str(self._home):
                    process.kill()

    def wait_for(self, done: Callable[[], object]) -> None:
        wait_until(done, "Bucardo makes no progress.", self.target.server.process, WAIT_SECONDS)


class Pgloader(ShopCopy[MariaDBShop, PostgresShop]):
    """One run of pgloader, which creates the tables, copies the rows, and then builds indexes and foreign keys."""

    title = "pgloader, MariaDB to PostgreSQL"
    semantics = "one copy, of each table by itself; later changes do not follow"
    durability = "committed by the target"
    kinds = MariaDBShop, PostgresShop

    @classmethod
    def missing(cls) -> str:
        return super().missing() or (
            "" if program("pgloader") else "pgloader is not installed (apt-get install pgloader)"
        )

    @classmethod
    def version(cls) -> str:
        return version_of("pgloader", "version", "--version").strip('"')

    def copy(self) -> None:
        home = self.directory.absolute()
        (home / "shop.load").write_text(LOAD.format(source=self.source.url, target=self.target.url))
        _run([program("pgloader"), "--quiet", "--root-dir", f"{home}/", "shop.load"], home)
