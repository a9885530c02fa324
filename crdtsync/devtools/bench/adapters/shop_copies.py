"""Systems that copy a shop's database to a second server and keep it in step: the hub, and PostgreSQL's own tools."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Generic, TypeVar

import crdtsync
from crdtsync.devtools.bench.adapters import postgres_server, shop
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.hubs import WAIT_SECONDS, HubProcess, hub_missing, written_by_init
from crdtsync.devtools.bench.adapters.servers import wait_until
from crdtsync.devtools.bench.adapters.shop import PostgresShop, Shop, Sizes
from crdtsync.devtools.bench.adapters.shop_elsewhere import MariaDBShop, SqliteShop
from crdtsync.devtools.bench.adapters.table_copies import LogicalReplication
from crdtsync.devtools.bench.results import Check
from crdtsync.devtools.bench.timing import same
from crdtsync.devtools.bench.usage import cpu_seconds
from crdtsync.errors import EnvironmentFault

POLL_PAUSE = 10  # after a query that waits for the target, pause so many times as long as it took
LONGEST_PAUSE = 1.0  # seconds
STRUCTURE_PAUSE = 0.05  # seconds; that query is repeated throughout the copy, and a peer's copy has none
Source = TypeVar("Source", bound=Shop)
Target = TypeVar("Target", bound=Shop)


class ShopCopy(Adapter, Generic[Source, Target]):
    """Two servers. Call `fill`, then `copy`. A system that also copies changes then has a `reader_pid`."""

    keeps = "disk"
    kinds: tuple[type[Source], type[Target]]
    reader_pid = 0  # of the process that receives the source's changes
    start_cpu_seconds = 0.0  # what that process took to start, before it had read a row

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        with ExitStack() as resources:
            self.source = resources.enter_context(closing(self.kinds[0](directory / "source")))
            self.target = resources.enter_context(closing(self.kinds[1](directory / "target")))
            self._resources = resources.pop_all()
        self.server_pids = self.source.pids + self.target.pids

    @classmethod
    def missing(cls) -> str:
        return cls.kinds[0].missing() or cls.kinds[1].missing()

    @property
    def reader_pids(self) -> list[int]:
        """The processes that carry the changes, of which each would have a machine of its own."""
        return [self.reader_pid]

    def fill(self, rows: int) -> None:
        """Create the source's tables and rows, and do what else is not timed."""
        self.sizes = Sizes.of(rows)
        self.source.fill(self.sizes)

    def copy(self) -> None:
        """Make the first copy, and return when it has ended."""
        raise NotImplementedError

    def restart(self) -> None:
        """Start the reader again after its first copy, if it would otherwise have the rows in its memory."""

    def wait_for(self, done: Callable[[], object]) -> None:
        """Wait until `done` is true. Raises EnvironmentFault if the system ends or the wait times out."""
        raise NotImplementedError

    def await_answer(self, statement: str) -> None:
        """Wait until the target answers a query as the source does."""
        self._await_result(statement, self.source.query(statement))

    def _await_result(self, statement: str, expected: object) -> None:
        self._poll(lambda: self.target.query(statement) == expected)

    def await_rows(self) -> None:
        """Wait until each of the target's tables has as many rows as `fill` has made."""
        for table in reversed(shop.TABLES):
            self._await_result(f"SELECT count(*) FROM {table}", [(getattr(self.sizes, table),)])

    def await_change(self) -> None:
        """Change a row of the source, and wait until the target has the change."""
        self.source.query("UPDATE products SET name = 'Renamed' WHERE sku = 'SKU-1'")
        self.await_answer("SELECT name FROM products WHERE sku = 'SKU-1'")

    def _poll(self, done: Callable[[], bool], least_pause: float = 0) -> None:
        """Wait without taking much of the processor from what is measured."""

        def paced() -> bool:
            begin = time.perf_counter()
            if done():
                return True
            time.sleep(min(max(POLL_PAUSE * (time.perf_counter() - begin), least_pause), LONGEST_PAUSE))
            return False

        self.wait_for(paced)

    def has_structure(self) -> bool:
        """Return whether the target has all indexes and foreign keys."""
        indexes, foreign_keys = self.target.structure()
        return indexes >= shop.INDEXES and foreign_keys == shop.FOREIGN_KEYS

    def checks(self) -> list[Check]:
        """Compare the databases. Between PostgreSQL servers, the ids must be the same too."""
        if isinstance(self.source, PostgresShop) and isinstance(self.target, PostgresShop):
            equal = same("all tables are equal", self.target.digests(), self.source.digests())
        else:
            equal = same("all tables are equal", self.target.contents(), self.source.contents())
        return [
            equal,
            Check("the indexes and foreign keys are there", self.has_structure(), str(self.target.structure())),
        ]

    def close(self) -> None:
        self._resources.close()


class Dump(ShopCopy[PostgresShop, PostgresShop]):
    """A dump that is restored while it is made, in one transaction."""

    title = "pg_dump | psql"
    semantics = "one copy of one snapshot; later changes do not follow"
    durability = "committed by the target"
    kinds = PostgresShop, PostgresShop

    @classmethod
    def version(cls) -> str:
        return LogicalReplication.version()

    def copy(self) -> None:
        programs = postgres_server.binaries() or Path()
        restore = [f"{programs}/psql", "-X", "--single-transaction", "--set=ON_ERROR_STOP=1", self.target.url, "-f-"]
        with subprocess.Popen([programs / "pg_dump", "--no-owner", self.source.url], stdout=subprocess.PIPE) as dump:
            subprocess.run(restore, stdin=dump.stdout, stdout=subprocess.DEVNULL, check=True)
        if dump.returncode:
            raise EnvironmentFault(f"pg_dump ended with status {dump.returncode}.", changed="")


class Subscription(Dump):
    """A publication and a subscription, after a dump."""

    title = LogicalReplication.title
    semantics = "one way; rows are applied as they are, with no mapping, merging or check of foreign keys"
    durability = LogicalReplication.durability

    def copy(self) -> None:
        super().copy()
        self.source.query(f"CREATE PUBLICATION bench FOR TABLE {', '.join(shop.TABLES)}")
        self.target.administer(
            f"CREATE SUBSCRIPTION bench CONNECTION '{self.source.url}' PUBLICATION bench "
            "WITH (binary = true, synchronous_commit = off, copy_data = false)"
        )
        self.wait_for(self.source.server.streaming)
        ((self.reader_pid,),) = self.target.server.query("SELECT pid FROM pg_stat_subscription")

    def wait_for(self, done: Callable[[], object]) -> None:
        wait_until(done, "PostgreSQL has ended, or makes no progress.", self.target.server.process, WAIT_SECONDS)


class HubShopOneWay(ShopCopy[Shop, Shop]):
    """`crdtsync start` with the file that `hub init` writes."""

    title = "crdtsync hub, PostgreSQL to PostgreSQL, one way"
    semantics = "tables are created; rows are stored with their sync state and written; later changes follow"
    durability = "synced before the source gets the confirmation"
    kinds: tuple[type[Shop], type[Shop]] = PostgresShop, PostgresShop
    options: tuple[str, ...] = ()  # of `hub init`

    @classmethod
    def missing(cls) -> str:
        return hub_missing() or super().missing()

    @classmethod
    def version(cls) -> str:
        return crdtsync.__version__

    def fill(self, rows: int) -> None:
        super().fill(rows)
        self._hub_file = written_by_init(self.directory, self.source.url, self.target.url, *self.options)

    def copy(self) -> None:
        """The copy ends when the target has all rows and indexes, and a change that was made after that."""
        self._start()
        self.start_cpu_seconds = cpu_seconds([self.reader_pid])
        self._poll(self.has_structure, STRUCTURE_PAUSE)
        self.await_rows()
        self.await_change()

    def restart(self) -> None:
        self.settle()
        self._running.close()
        self._start()

    def _start(self) -> None:
        self._running = self._resources.enter_context(ExitStack())
        self.hub = self._running.enter_context(closing(HubProcess(self.directory, self._hub_file)))
        self.reader_pid = self.hub.process.pid

    def wait_for(self, done: Callable[[], object]) -> None:
        self.hub.wait_for(done)

    def settle(self) -> None:
        """Wait until the hub has read all that the servers have logged, and has delivered what follows from it."""
        self.hub.wait_until_idle()
        self.source.await_readers(self.wait_for)
        self.target.await_readers(self.wait_for)
        self.hub.wait_until_idle()

    def checks(self) -> list[Check]:
        return [*super().checks(), self.hub.check_dead_letters()]


class HubShopTwoWay(HubShopOneWay):
    """The same with `hub init --two-way`."""

    title = "crdtsync hub, PostgreSQL to PostgreSQL, two-way"
    semantics = "as one way, with the sync state of both databases; changes in the target would flow back"
    options: tuple[str, ...] = ("--two-way",)


class HubShopWithCounter(HubShopTwoWay):
    title = "two-way, with the stock as a counter"
    semantics = "as two-way, and the changes of a product's stock in both databases would add up"
    options = ("--two-way", "--counters", "products.stock")


class HubLargeShop(HubShopOneWay):
    title = "one way, with ten times the rows"
    times = 10


class HubLargeShopTwoWay(HubShopTwoWay):
    title = "two-way, with ten times the rows"
    times = 10


class HubShopToMariaDB(HubShopTwoWay):
    title = "crdtsync hub, PostgreSQL to MariaDB, two-way"
    semantics = "as between PostgreSQL servers, but each database numbers its rows, and the hub translates the ids"
    kinds = PostgresShop, MariaDBShop


class HubShopToSqlite(HubShopOneWay):
    title = "crdtsync hub, PostgreSQL to SQLite, one way"
    kinds = PostgresShop, SqliteShop


class HubShopFromMariaDB(HubShopOneWay):
    title = "crdtsync hub, MariaDB to PostgreSQL, one way"
    durability = "synced with the position in the binary log"
    kinds = MariaDBShop, PostgresShop
