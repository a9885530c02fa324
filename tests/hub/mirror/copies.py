"""A source, its copy, and a hub with the unedited file of `hub init`.

Between two SQLite files the hub runs on the virtual clock, so that a seed repeats exactly.  Otherwise it is a process.
"""

import json
import time
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest

from tests.hub.careless.hub import Hub
from tests.hub.clock import clock
from tests.hub.randomised.journal import shortened
from tests.hub.randomised.sites import Site, empty_site
from tests.hub.randomised.trial import BUG, PAST_LATENCY
from tests.hub.randomised.virtual.runtime import simulation
from tests.hub.whole_databases.databases import init

ENGINES = ("sqlite", "postgres", "mariadb", "mysql")
LOG_LINES = 15


class TypedSite(Site):
    """It reads numbers as numbers on every engine."""

    def _connect(self):
        return super()._connect() if self.kind == "sqlite" else self.database.connect()


@contextmanager
def copy_between(request, folder, source, target, seed=0):
    """Yield a `Copy` of two empty databases."""
    with ExitStack() as stack:
        sites = []
        for name, engine in (("source", source), ("copy", target)):
            made = empty_site(name, engine, folder, lambda kind: request.getfixturevalue(f"{kind}_server"))
            sites.append(TypedSite(name, engine, stack.enter_context(made).database))
        if source == target == "sqlite":
            plan = SimpleNamespace(seed=seed, setup=SimpleNamespace(has_nodes=False, has_invited_sites=False))
            hub = stack.enter_context(simulation(plan, folder, sites)).hub
        else:
            hub = Hub(folder, "")
            hub.file.unlink()
            stack.callback(hub.kill)
        for site in sites:
            stack.callback(site.disconnect)
        yield Copy(*sites, hub)


class Copy:
    def __init__(self, source, target, hub):
        self.source, self.target, self.hub = source, target, hub

    def start(self, *options, more=""):
        """Write the hub's file with `more` lines, and wait for the first copy."""
        done = init(self.hub.file.parent, self.source.database, self.target.database, options=options)
        assert done.code == 0, done.out + done.err
        self.hub.file.write_text(f"{self.hub.file.read_text()}\n{more}")
        self.hub.start()
        with pytest.MonkeyPatch.context() as patch:
            if clock.virtual is not None:  # the command waits with it
                patch.setattr(time, "sleep", clock.sleep)
            done = self.hub.command("status", "--wait", 600)
        assert done.code == 0, done.out + done.err

    def complaints(self):
        """Return what keeps the hub from being healthy and done."""
        _, status = self.hub.strict_status()
        found = [each for each in (*status["problems"], *status["warnings"]) if not PAST_LATENCY.search(each)]
        found += [f"{flow['name']} has a backlog" for flow in status["flows"] if flow["lag"]]
        if status["open_conflicts"]:
            found += [f"question: {shortened(json.dumps(each))}" for each in self.hub.conflicts()[:3]]
        if status.get("dead_letters"):
            found.append(f"dead letters: {shortened(self.hub.command('dlq', 'list').out)}")
        return found + BUG.findall(self.hub.log.read_text())

    def complaints_after(self, seconds):
        """Return those that last so long."""
        deadline = clock.monotonic() + seconds
        while (found := self.complaints()) and clock.monotonic() < deadline:
            clock.sleep(1)
        return found

    def end_of_log(self):
        lines = self.hub.log.read_text().splitlines()[-LOG_LINES:]
        return "\n".join([f"The end of {self.hub.log}:", *map(shortened, lines)])


def insertion(first, last, values="n, n % 7", table="positions"):
    """MariaDB limits the depth of a recursion, so the numbers come from their digits."""
    digits = " UNION ALL ".join(f"SELECT {digit} AS d" for digit in range(10))
    places = range(len(str(last - first)))
    number = " + ".join(f"t{place}.d * {10**place}" for place in places)
    tables = ", ".join(f"({digits}) t{place}" for place in places)
    numbers = f"SELECT {first} + {number} AS n FROM {tables}"
    return f"INSERT INTO {table} SELECT {values} FROM ({numbers}) numbers WHERE n <= {last} ORDER BY n"
