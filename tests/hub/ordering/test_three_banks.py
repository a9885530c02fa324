"""Three sites make pgbench's transfers at once, while the hub is killed and the line to one of them fails.

The file is that of `hub init --counters`.  At its full size, each test has ten kills in five minutes.
"""

import random
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.hub.careless.hub import Hub
from tests.hub.randomised.setups import MARIADB, POSTGRES, SQLITE
from tests.hub.randomised.sites import empty_site
from tests.hub.servers.relay import Relay
from tests.hub.whole_databases.databases import Database, init
from tests.lengths import long_cases
from tests.system.integration.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

SECONDS, KILLS = long_cases(300, at_least=20), long_cases(10, at_least=2)
RATE, CLIENTS = 100, 4  # transfers a second, and connections, at each site
TABLES = {"a": "pgbench_accounts", "t": "pgbench_tellers", "b": "pgbench_branches"}  # by their columns' first letter
SIZES = {"a": 1000, "t": 10, "b": 1}  # unless pgbench creates the tables


class Banks:
    def __init__(self, sites, hub, line, folder):
        self.sites, self.hub, self.line, self.folder = sites, hub, line, folder

    def connect(self):
        first, second, third = (site.database for site in self.sites)
        far = Database(second.url.replace(f":{self.line.target}/", f":{self.line.port}/"))
        self.hub.file.unlink()
        done = init(self.folder, first, far, third, options=["--two-way", "--counters", "*.*balance"])
        assert done.code == 0, done
        self.hub.start()
        counts = "SELECT " + ", ".join(
            f"(SELECT count(*) FROM {name})" for name in [*TABLES.values(), "pgbench_history"]
        )
        eventually(lambda: first.rows(counts) == second.rows(counts) == third.rows(counts))

    def disturb(self):
        """Kill the hub at regular times.  The line fails between two kills, and is down until after the next."""
        began, pause = time.monotonic(), SECONDS / (KILLS + 1)
        steps = [(number + 1, self._kill_hub) for number in range(KILLS)]
        steps += [(KILLS // 2 - 0.5, self.line.kill), (KILLS // 2 + 0.5, self.line.start)]
        for pauses, step in sorted(steps):
            time.sleep(max(0, began + pauses * pause - time.monotonic()))
            step()

    def _kill_hub(self):
        self.hub.kill()
        self.hub.start()

    def check(self, transfers):
        databases = [site.database for site in self.sites]
        eventually(
            lambda: all(each.run("SELECT count(*) FROM pgbench_history") == [(transfers,)] for each in databases)
        )
        eventually(lambda: self.hub.command("verify").code == 0)
        for letter, table in TABLES.items():
            history = f"SELECT {letter}id, sum(delta) FROM pgbench_history GROUP BY 1 HAVING sum(delta) != 0"
            balances = f"SELECT {letter}id, {letter}balance FROM {table} WHERE {letter}balance != 0"
            expected = dict(databases[0].run(history))
            for each in databases:
                assert dict(each.run(balances)) == dict(each.run(history)) == expected, (each.url, table)
        assert self.hub.conflicts() == []
        assert "Traceback" not in self.hub.log.read_text()


def eventually(condition):
    until(lambda: condition() or time.sleep(1), 240)


@pytest.fixture
def new_banks(request, tmp_path):
    def new_banks(*kinds):
        sites = [
            stack.enter_context(
                empty_site(name, kind, tmp_path, lambda kind: request.getfixturevalue(f"{kind}_server"))
            )
            for name, kind in zip(("east", "west", "north"), kinds, strict=True)
        ]
        line, hub = Relay(sites[1].server.port), Hub(tmp_path, "")
        line.start()
        stack.callback(line.kill)
        stack.callback(hub.kill)
        return Banks(sites, hub, line, tmp_path)

    with ExitStack() as stack:
        yield new_banks


def pgbench(site, *options):
    command = [site.server.bin / "pgbench", *map(str, options), site.database.url]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_pgbench_at_three_sites_has_no_failure_and_ends_right(new_banks):
    banks = new_banks(POSTGRES, POSTGRES, POSTGRES)
    pgbench(banks.sites[0], "--initialize", "--quiet")
    banks.connect()
    with ThreadPoolExecutor(3) as pool:
        runs = [pool.submit(pgbench, site, "-n", "-c", CLIENTS, "-R", RATE, "-T", SECONDS) for site in banks.sites]
        banks.disturb()
    reports = "".join(run.result() for run in runs)
    print(reports)
    assert not any(map(int, re.findall(r"failed transactions: (\d+)", reports)))
    banks.check(sum(map(int, re.findall(r"actually processed: (\d+)", reports))))


def make_transfers(site, client):
    """Return how many it has made.  A transaction that fails is not repeated."""
    dice, end, count = random.Random(f"{site.name}/{client}"), time.monotonic() + SECONDS, 0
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


def test_transfers_between_three_kinds_of_database_end_right(new_banks):
    banks = new_banks(POSTGRES, MARIADB, SQLITE)
    source = banks.sites[0].database
    source.run("CREATE TABLE pgbench_history (aid int, tid int, bid int, delta int, note varchar(30))")
    for letter, table in TABLES.items():
        source.run(f"CREATE TABLE {table} ({letter}id int PRIMARY KEY, {letter}balance int)")
        source.run(f"INSERT INTO {table} SELECT generate_series(1, {SIZES[letter]}), 0")
    banks.connect()
    with ThreadPoolExecutor(3 * CLIENTS) as pool:
        runs = [pool.submit(make_transfers, site, client) for site in banks.sites for client in range(CLIENTS)]
        banks.disturb()
    transfers = [run.result() for run in runs]
    print(f"{sum(transfers)} transfers")
    banks.check(sum(transfers))
