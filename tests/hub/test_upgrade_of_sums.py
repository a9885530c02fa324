"""A hub of 0.5.0 with `sum` fields is killed in the middle of a delivery, and this version takes over.

One site adds 1 at a time and the other a million, so each balance shows how many deposits of either site it has.
"""

import random
import subprocess
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
import tomlkit

from tests.hub.test_upgrade_from_release import NEW, PATIENCE, Member, invocation, unpacked
from tests.hub.whole_databases.databases import MariaDB, Postgres, SQLite
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

MILLION, OPENING = 1_000_000, 100
TABLES = ("audited", "plain")  # a trigger shows every value of the first, but makes the hub write it in another way
ACCOUNTS = [(table, id) for table in TABLES for id in range(1, 9)]
BALANCES = " UNION ALL ".join(f"SELECT '{table}', id, balance FROM {table}" for table in TABLES)
STALL = f"""
    CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
        AS $$BEGIN PERFORM pg_advisory_xact_lock(7); RETURN NULL; END$$;
    CREATE CONSTRAINT TRIGGER stall AFTER UPDATE ON audited INITIALLY DEFERRED FOR EACH ROW
        WHEN (NEW.balance / {MILLION} > OLD.balance / {MILLION}) EXECUTE FUNCTION stall()
"""
STALLED = "FROM pg_locks WHERE locktype = 'advisory' AND objid = 7 AND NOT granted"


class Site:
    def __init__(self, database, amount):
        self.database, self.amount, self.deposits = database, amount, Counter()

    def deposit(self, accounts):
        with self.database.cursor() as cursor:
            for table, id in accounts:
                self.deposits[table, id] += 1
                cursor.execute(f"UPDATE {table} SET balance = balance + {self.amount} WHERE id = {id}")

    def balances(self):
        return {(table, id): balance for table, id, balance in self.database.rows(BALANCES) or ()}

    def audit(self):
        """From now on, the table `audit` lists each change of an audited balance."""
        entry = "INSERT INTO audit VALUES (NEW.id, OLD.balance, NEW.balance)"
        self.database.run("CREATE TABLE audit (id int, earlier bigint, later bigint)")
        action = f"BEGIN {entry}; END"
        if isinstance(self.database, Postgres):
            function = "CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql SET search_path = public"
            self.database.run(f"{function} AS $$BEGIN {entry}; RETURN NULL; END$$")
            action = "EXECUTE FUNCTION audit()"
        self.database.run(f"CREATE TRIGGER audit AFTER UPDATE ON audited FOR EACH ROW {action}")


def totals(sites):
    return {account: OPENING + sum(site.amount * site.deposits[account] for site in sites) for account in ACCOUNTS}


def includes(balance, other):
    """Return whether a balance has at least as many deposits of each site as another."""
    return balance // MILLION >= other // MILLION and balance % MILLION >= other % MILLION


@contextmanager
def depositing(sites, accounts):
    def work(site):
        while not stopping.wait(0.02):
            site.deposit(random.sample(accounts, 3))

    stopping = threading.Event()
    with ThreadPoolExecutor() as pool:
        jobs = [pool.submit(work, site) for site in sites]
        try:
            yield
        finally:
            stopping.set()
    for job in jobs:
        job.result()


class Watch:
    """At each look, no balance may have lost a deposit, or have one that nobody has made."""

    def __init__(self, sites):
        self._sites, self._last = sites, defaultdict(dict)

    def has_converged(self):
        for site in self._sites:
            balances, most = site.balances(), totals(self._sites)
            for account, balance in balances.items():
                last = self._last[site].get(account, 0)
                assert includes(most[account], balance) and includes(balance, last), (site.database.url, account)
            self._last[site] = balances
        return all(self._last[site] == totals(self._sites) for site in self._sites)

    def go_on(self, seconds):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.has_converged()
            time.sleep(0.01)


def write_hub_file(release, file, source, target):
    for table in TABLES:
        source.run(f"CREATE TABLE {table} (id int PRIMARY KEY, balance bigint NOT NULL)")
    source.run(*(f"INSERT INTO {table} VALUES ({id}, {OPENING})" for table, id in ACCOUNTS))
    init = invocation(release, "hub", "init", file, "--from", source.url, "--to", target.url, "--two-way")
    subprocess.run(**init, check=True, capture_output=True)
    document = tomlkit.parse(file.read_text())
    for table in TABLES:
        document["entities"][table]["fields"] = {"balance": "sum"}
    file.write_text(tomlkit.dumps(document))


def kill_during_a_commit(member, database, *, commits):
    """The hub gets no answer to a delivery, which the database then `commits` or rolls back."""
    with database.cursor() as holder:
        holder.execute("SELECT pg_advisory_lock(7)")
        until(lambda: database.run(f"SELECT pid {STALLED}"), PATIENCE)
        time.sleep(0.3)  # the hub reads further deposits, which it cannot deliver
        member.kill()
        if not commits:
            until(lambda: not database.run(f"SELECT pg_terminate_backend(pid) {STALLED}"), PATIENCE)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("commits", [True, False], ids=["committed", "rolled-back"])
@pytest.mark.parametrize("kind", ["mariadb", "sqlite"])
def test_no_total_moves_wrongly(kind, commits, postgres_dsn, tmp_path, tmp_path_factory, request):
    release, file = unpacked("0.5.0", tmp_path_factory), tmp_path / "hub.toml"
    target = MariaDB(request.getfixturevalue("mariadb_url")) if kind == "mariadb" else SQLite(tmp_path / "copy.db")
    east, _ = sites = Site(Postgres(postgres_dsn), 1), Site(target, MILLION)
    write_hub_file(release, file, east.database, target)
    member, watch = Member(tmp_path, "a", file), Watch(sites)
    with ExitStack() as stack:
        stack.callback(member.kill)
        member.start(release)
        until(lambda: all(site.balances() == totals(sites) for site in sites), PATIENCE)
        east.database.run(STALL)
        for site in sites:
            site.audit()
            site.deposit(ACCOUNTS)
        until(lambda: all(site.balances() == totals(sites) for site in sites), PATIENCE)
        with depositing(sites, ACCOUNTS[1:-1]):  # two accounts are at rest
            time.sleep(2)
            kill_during_a_commit(member, east.database, commits=commits)
        east.database.run("DROP TRIGGER stall ON audited")  # which waits for the end of that delivery
        for site in sites:
            site.deposit(ACCOUNTS[1::2] * 10)
            site.database.run("DELETE FROM audit")  # the release overwrites a deposit until it has read it
        assert not watch.has_converged()

        with depositing(sites, ACCOUNTS[2::3]):
            member.start(NEW)
            watch.go_on(3)
        until(watch.has_converged, PATIENCE)
        member.kill()
        with depositing(sites, ACCOUNTS):
            member.start(NEW)
            watch.go_on(2)
        until(lambda: watch.has_converged() and member.command(NEW, "verify").returncode == 0, PATIENCE)
        assert watch.has_converged()
        assert member.status()["open_conflicts"] == member.status()["dead_letters"] == 0
    for site in sites:
        changes = site.database.run("SELECT id, earlier, later FROM audit")
        assert (
            changes and [(id, earlier, later) for id, earlier, later in changes if not includes(later, earlier)] == []
        )
    assert "Traceback" not in member.log.read_text()
