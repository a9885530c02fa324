"""Sites that make pgbench's transfers at once, with the file of `hub init --two-way --counters`."""

import random
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from crdtsync.devtools.demo.line import Line
from tests.hub.careless.hub import Hub
from tests.hub.randomised.setups import SQLITE
from tests.hub.randomised.sites import empty_site
from tests.hub.whole_databases.databases import Database, init
from tests.system.integration.waiting import until

RATE, CLIENTS = 100, 4  # transfers a second, and connections, at each site
TABLES = {"a": "pgbench_accounts", "t": "pgbench_tellers", "b": "pgbench_branches"}  # by their columns' first letter
SIZES = {"a": 1000, "t": 10, "b": 1}  # unless pgbench creates the tables


class Banks:
    def __init__(self, sites, hub, line, folder):
        self.sites, self.hub, self.line, self.folder = sites, hub, line, folder

    def connect(self):
        first, second, *others = (site.database for site in self.sites)
        far = Database(self.line.through(second.url))
        self.hub.file.unlink()
        done = init(self.folder, first, far, *others, options=["--two-way", "--counters", "*.*balance"])
        assert done.code == 0, done
        self.hub.start()
        counts = "SELECT " + ", ".join(
            f"(SELECT count(*) FROM {name})" for name in [*TABLES.values(), "pgbench_history"]
        )
        until(lambda: all(each.rows(counts) == first.rows(counts) for each in (second, *others)), 240, every=1)

    def create_tables(self):
        """Give the first site small tables like those of pgbench."""
        source = self.sites[0].database
        source.run("CREATE TABLE pgbench_history (aid int, tid int, bid int, delta int, note varchar(30))")
        for letter, table in TABLES.items():
            source.run(f"CREATE TABLE {table} ({letter}id int PRIMARY KEY, {letter}balance int)")
            source.run(f"INSERT INTO {table} VALUES " + ", ".join(f"({id + 1}, 0)" for id in range(SIZES[letter])))

    def run_pgbench(self, seconds, meanwhile):
        """Run it at all sites, and return the number of transfers.  None may fail."""
        with ThreadPoolExecutor(len(self.sites)) as pool:
            runs = [pool.submit(pgbench, site, "-n", "-c", CLIENTS, "-R", RATE, "-T", seconds) for site in self.sites]
            meanwhile(self)
        reports = "".join(run.result() for run in runs)
        print(reports)
        assert not any(map(int, re.findall(r"failed transactions: (\d+)", reports)))
        return sum(map(int, re.findall(r"actually processed: (\d+)", reports)))

    def run_transfers(self, seconds, meanwhile):
        """Do what `run_pgbench` does, in any kind of database."""
        with ThreadPoolExecutor(len(self.sites) * CLIENTS) as pool:
            runs = [pool.submit(make_transfers, site, n, seconds) for site in self.sites for n in range(CLIENTS)]
            meanwhile(self)
        transfers = sum(run.result() for run in runs)
        print(f"{transfers} transfers")
        return transfers

    def check(self, transfers):
        databases = [site.database for site in self.sites]
        until(
            lambda: all(each.run("SELECT count(*) FROM pgbench_history") == [(transfers,)] for each in databases),
            240,
            every=1,
        )
        until(lambda: self.hub.command("verify").code == 0, 240, every=1)
        for letter, table in TABLES.items():
            history = f"SELECT {letter}id, sum(delta) FROM pgbench_history GROUP BY 1 HAVING sum(delta) != 0"
            balances = f"SELECT {letter}id, {letter}balance FROM {table} WHERE {letter}balance != 0"
            expected = dict(databases[0].run(history))
            for each in databases:
                assert dict(each.run(balances)) == dict(each.run(history)) == expected, (each.url, table)
        assert self.hub.conflicts() == []
        assert "Traceback" not in self.hub.log.read_text()


@contextmanager
def banks_in(kinds, request, folder):
    """Yield empty sites.  The hub reaches the second over a line."""
    with ExitStack() as stack:
        sites = [
            stack.enter_context(empty_site(name, kind, folder, lambda kind: request.getfixturevalue(f"{kind}_server")))
            for name, kind in zip(("east", "west", "north"), kinds, strict=False)
        ]
        line, hub = stack.enter_context(Line(sites[1].server.port)), Hub(folder, "")
        stack.callback(hub.kill)
        yield Banks(sites, hub, line, folder)


def pgbench(site, *options):
    command = [site.server.bin / "pgbench", *map(str, options), site.database.url]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def make_transfers(site, client, seconds):
    """Return how many it has made.  A transaction that fails is not repeated."""
    dice, end, count = random.Random(f"{site.name}/{client}"), time.monotonic() + seconds, 0
    with site.database.cursor() as cursor:
        while time.monotonic() < end:
            ids, delta = {letter: dice.randint(1, size) for letter, size in SIZES.items()}, dice.randint(-5000, 5000)
            cursor.execute("BEGIN IMMEDIATE" if site.kind == SQLITE else "BEGIN")
            for letter, table in TABLES.items():
                column = f"{letter}balance"
                cursor.execute(f"UPDATE {table} SET {column} = {column} + {delta} WHERE {letter}id = {ids[letter]}")
            row = (*ids.values(), delta, f"{site.name}/{client}/{count}")
            cursor.execute(f"INSERT INTO pgbench_history VALUES {row!r}")
            cursor.execute("COMMIT")
            count += 1
            time.sleep(dice.expovariate(RATE / CLIENTS))
    return count
