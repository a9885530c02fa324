"""Two PostgreSQL servers with pgbench's tables: on their own, or with a two-way hub between them."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple

import crdtsync
from crdtsync.devtools.bench.adapters import postgres_server
from crdtsync.devtools.bench.adapters.base import Adapter
from crdtsync.devtools.bench.adapters.hubs import HubProcess, hub_missing, written_by_init
from crdtsync.devtools.bench.adapters.shop import PostgresShop
from crdtsync.devtools.bench.adapters.table_copies import LogicalReplication
from crdtsync.devtools.bench.results import Check
from crdtsync.devtools.bench.timing import same
from crdtsync.errors import EnvironmentFault

ACCOUNTS_AT_SCALE_1 = 100_000
CLIENTS = 4  # of pgbench at each site
POLL_SECONDS = 0.01
BALANCES = {"accounts": ("aid", "abalance"), "tellers": ("tid", "tbalance"), "branches": ("bid", "bbalance")}


class Transfers(NamedTuple):
    """What one run of pgbench has reported."""

    done: int
    failed: int
    mean_ms: float


def _pgbench() -> Path:
    return (postgres_server.binaries() or Path()) / "pgbench"


class Bank(PostgresShop):
    """One site. Its server keeps the time of each commit, which shows without polling when a row has arrived."""

    server_options = ("--track_commit_timestamp=on",)

    def open_accounts(self, accounts: int) -> None:
        """Create pgbench's tables with one branch, as at scale 1."""
        subprocess.run([_pgbench(), "--initialize", "--init-steps=dtp", self.url], check=True, capture_output=True)
        self.query(f"""
            INSERT INTO pgbench_branches VALUES (1, 0);
            INSERT INTO pgbench_tellers SELECT n, 1, 0 FROM generate_series(1, 10) n;
            INSERT INTO pgbench_accounts SELECT n, 1, 0, '' FROM generate_series(1, {accounts}) n""")
        self.query(f"VACUUM ANALYZE {', '.join(f'pgbench_{table}' for table in BALANCES)}")

    def deposit(self, accounts: int) -> None:
        """Add to the balance of each of the first accounts, ten in a transaction."""
        self.query(f"""DO $$ BEGIN FOR low IN 1..{accounts} BY 10 LOOP
            UPDATE pgbench_accounts SET abalance = abalance + aid WHERE aid BETWEEN low AND least(low + 9, {accounts});
            COMMIT;
        END LOOP; END $$""")

    def transfer(self, accounts: int, rate: int, seconds: int, seed: int) -> Transfers:
        """Run pgbench's standard transaction. Raises EnvironmentFault if a client is aborted."""
        shown = subprocess.run([_pgbench(), "--show-script=tpcb-like"], capture_output=True, text=True, check=True)
        script = (shown.stdout + shown.stderr).replace(str(ACCOUNTS_AT_SCALE_1), str(accounts))
        options = ["--no-vacuum", f"--client={CLIENTS}", f"--rate={rate}", f"--time={seconds}", f"--random-seed={seed}"]
        run = subprocess.run([_pgbench(), "--file=-", *options, self.url], input=script, capture_output=True, text=True)
        if run.returncode:
            raise EnvironmentFault(f"pgbench ended with status {run.returncode}: {run.stderr}", changed="")
        found = dict(re.findall(r"(processed|failed transactions|latency average)(?::| =) ([\d.]+)", run.stdout))
        failed = found.get("failed transactions", 0)  # before version 15, a failure aborts its client
        return Transfers(int(found["processed"]), int(failed), float(found["latency average"]))

    def commit_times(self) -> dict[str, float]:
        """Return when each row of the history was committed here, in seconds, by the row's text."""
        seconds = "extract(epoch FROM pg_xact_commit_timestamp(xmin))::float8"
        return dict(self.query(f"SELECT t::text, {seconds} FROM pgbench_history t"))

    def wrong_balances(self) -> int:
        """Return how many balances differ from the sum of their history."""
        queries = (
            f"SELECT 1 FROM pgbench_{table} LEFT JOIN (SELECT {key}, sum(delta) FROM pgbench_history GROUP BY 1) h "
            f"USING ({key}) WHERE {balance} IS DISTINCT FROM coalesce(h.sum, 0)"
            for table, (key, balance) in BALANCES.items()
        )
        return sum(len(self.query(query)) for query in queries)

    def digests(self) -> list[tuple[Any, ...]]:
        digest = "count(*), sum(hashtextextended(t::text, 0))"
        return [self.query(f"SELECT {digest} FROM pgbench_{table} t")[0] for table in (*BALANCES, "history")]


class SeparateBanks(Adapter):
    """Call `fill`, then `copy`. Both sites then have the same rows."""

    title = "pgbench at two sites, without a hub"
    semantics = "neither site gets the other's changes"
    durability = "committed at one site"
    keeps = "disk"
    is_synced = False

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        with ExitStack() as resources:
            self.sites = [resources.enter_context(closing(Bank(directory / name))) for name in ("east", "west")]
            self._resources = resources.pop_all()
        self.east, self.west = self.sites

    @classmethod
    def missing(cls) -> str:
        return postgres_server.missing() or ("" if _pgbench().exists() else "pgbench is not installed")

    @classmethod
    def version(cls) -> str:
        return LogicalReplication.version()

    def fill(self, accounts: int) -> None:
        """Create the first site's tables and rows."""
        self.accounts = accounts
        self.east.open_accounts(accounts)

    def copy(self) -> None:
        """Give the second site the same."""
        self.west.open_accounts(self.accounts)

    def checks(self) -> list[Check]:
        """Compare the sites, if they are synced."""
        return []

    def close(self) -> None:
        self._resources.close()


class HubBanks(SeparateBanks):
    """`crdtsync start` with the file that `hub init --two-way` writes."""

    title = "crdtsync hub, two-way, without counters"
    semantics = "of two concurrent changes of a balance, the later one wins"
    durability = "synced before the source gets the confirmation"
    is_synced = True
    options: tuple[str, ...] = ("--two-way",)

    @classmethod
    def missing(cls) -> str:
        return hub_missing() or super().missing()

    @classmethod
    def version(cls) -> str:
        return crdtsync.__version__

    def fill(self, accounts: int) -> None:
        super().fill(accounts)
        self._hub_file = written_by_init(self.directory, self.east.url, self.west.url, *self.options)

    def copy(self) -> None:
        self.hub = self._resources.enter_context(closing(HubProcess(self.directory, self._hub_file)))
        self._poll(lambda: self.west.query("SELECT to_regclass('pgbench_accounts')")[0][0])
        self.await_accounts(self.accounts)

    def await_accounts(self, last: int) -> None:
        """Wait for the account that has changed last, which is cheap to ask for, and then for all."""
        self._await_answer(f"SELECT abalance FROM pgbench_accounts WHERE aid = {last}")
        self._await_answer("SELECT count(*), sum(abalance) FROM pgbench_accounts")

    def _await_answer(self, statement: str) -> None:
        expected = self.east.query(statement)
        self._poll(lambda: self.west.query(statement) == expected)

    def _poll(self, done: Callable[[], object]) -> None:
        def paced() -> object:
            time.sleep(POLL_SECONDS)
            return done()

        self.hub.wait_for(paced)

    def settle(self) -> None:
        """Wait until the hub has read all that the servers have logged, and has delivered what follows from it."""
        self.hub.wait_until_idle()
        for site in self.sites:
            site.await_readers(self.hub.wait_for)
        self.hub.wait_until_idle()

    def checks(self) -> list[Check]:
        return [same("all tables are equal", self.west.digests(), self.east.digests()), self.hub.check_dead_letters()]


class HubBanksWithCounters(HubBanks):
    title = "crdtsync hub, two-way, with the balances as counters"
    semantics = "the changes of a balance at both sites add up"
    options = ("--two-way", "--counters", "*.*balance")
