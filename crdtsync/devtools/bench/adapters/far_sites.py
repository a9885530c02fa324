"""Two servers of one kind with a two-way hub, which reaches each over a line that counts its traffic."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.parse import urlsplit

import crdtsync
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.hubs import HubProcess, hub_missing, written_by_init
from crdtsync.devtools.bench.adapters.rentals import Dialect, MariaDBDialect
from crdtsync.devtools.bench.adapters.shop import PostgresShop, Shop
from crdtsync.devtools.bench.adapters.shop_elsewhere import MariaDBShop
from crdtsync.devtools.bench.results import Check
from crdtsync.devtools.bench.timing import same
from crdtsync.devtools.demo.line import Line

POLL_SECONDS = 0.05


class FarPostgres(Adapter):
    """`near` has the tables at first.  Only `line`, which leads to `far`, is meant to get a delay."""

    title = "crdtsync hub, two-way, with a distant PostgreSQL"
    semantics = "the file of `hub init --two-way`"
    durability = "synced before the source gets the confirmation"
    keeps = "disk"
    database: type[Shop] = PostgresShop
    dialect = Dialect()

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        with ExitStack() as resources:
            sites = [resources.enter_context(closing(self.database(directory / name))) for name in ("near", "far")]
            self.lines = [resources.enter_context(Line(urlsplit(site.url).port or 0)) for site in sites]
            self._resources = resources.pop_all()
        (self.near, self.far), self.line = sites, self.lines[1]

    @classmethod
    def missing(cls) -> str:
        return hub_missing() or cls.database.missing()

    @classmethod
    def version(cls) -> str:
        return crdtsync.__version__

    def run(self, statements: Iterable[str]) -> None:
        """Run statements in the near database."""
        for statement in statements:
            self.near.query(statement)

    def init(self) -> None:
        source, target = self.lines[0].through(self.near.url), self.line.through(self.far.url)
        self.hub_file = written_by_init(self.directory, source, target, "--two-way")

    def start(self) -> None:
        self.hub = self._resources.enter_context(closing(HubProcess(self.directory, self.hub_file)))

    def await_same(self, query: str) -> None:
        """Wait until the far database gives the near one's answer."""
        expected = self.near.query(query)
        self._poll(lambda: self.far.query(query) == expected)

    def await_copy(self, tables: Iterable[str]) -> None:
        """Wait until the far database has the tables with their rows, foreign keys, triggers and views."""
        schema = self.dialect.schema
        self.await_same(f"""SELECT
            (SELECT count(*) FROM information_schema.tables
                WHERE table_schema = {schema} AND table_name NOT LIKE 'crdtsync%'),
            (SELECT count(*) FROM information_schema.referential_constraints WHERE constraint_schema = {schema}),
            (SELECT count(*) FROM information_schema.triggers
                WHERE trigger_schema = {schema} AND trigger_name LIKE 'touch%')""")
        for table in tables:
            self.await_same(f"SELECT count(*) FROM {table}")

    def _poll(self, done: Callable[[], bool]) -> None:
        """Ask less often if the question is costly."""

        def paced() -> bool:
            began = time.monotonic()
            if not (is_done := done()):
                time.sleep(max(POLL_SECONDS, 5 * (time.monotonic() - began)))
            return is_done

        self.hub.wait_for(paced)

    def most_connections(self) -> int:
        return max(line.total.most_open for line in self.lines)

    def checks(self, tables: Iterable[str]) -> list[Check]:
        """Ids are left out, since each MariaDB database numbers its new rows itself."""
        queries = {name: f"SELECT title, amount, updated FROM {name} ORDER BY title" for name in tables}
        differing = [name for name, query in queries.items() if self.near.query(query) != self.far.query(query)]
        return [same("all tables are equal", differing, []), self.hub.check_dead_letters()]

    def close(self) -> None:
        self._resources.close()


class FarMariaDB(FarPostgres):
    title = "crdtsync hub, two-way, with a distant MariaDB"
    database = MariaDBShop
    dialect = MariaDBDialect()

    def init(self) -> None:
        for site in self.near, self.far:
            site.query("SET GLOBAL log_bin_trust_function_creators = 1")  # or the hub may not create triggers
        super().init()
