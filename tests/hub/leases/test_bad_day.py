"""Node processes with default settings and etcd keep two PostgreSQL servers in step, under steady load on both.

One node is killed, one frozen and one added.  Run it with -s to see for how long the changes pause.
"""

import itertools
import os
import random
import signal
import threading
import time
from contextlib import ExitStack, closing

import psycopg2
import pytest

from tests.cli.running import started
from tests.hub.leases.support import in_etcd
from tests.hub.servers.postgres import PostgresServer, execute
from tests.system.integration.waiting import until

ROWS = 200
CHANGES_PER_SECOND = 50  # on each server
NODES = ["added", "n1", "n2", "n3"]  # in order of preference, so that each event moves the roles
TABLE = "CREATE TABLE items (id integer PRIMARY KEY, erp bigint NOT NULL, shop bigint NOT NULL)"


def hub_file(etcd, servers):
    text = f"[hub]\n{in_etcd(etcd.url)}\n[entities.item]\n"
    for name, server in servers.items():
        text += f'[systems.{name}]\ntype = "postgres"\ndsn = "{server.dsn()}"\nnodes = {NODES}\n'
        text += f'[[flows]]\nsystem = "{name}"\nentity = "item"\nresource = "items"\ndirection = "both"\n'
    return text


class Application(threading.Thread):
    """Writes rising numbers to its server's own column, and notes when the other server's arrive."""

    def __init__(self, column, other, server):
        super().__init__(daemon=True)
        self.column, self.other, self.dsn = column, other, server.dsn()
        self.written, self.count = dict.fromkeys(range(ROWS), 0), 0
        self.arrived, self.arrivals = 0, []
        self.stopping = threading.Event()

    def run(self):
        choices = random.Random(self.column)
        with closing(psycopg2.connect(self.dsn)) as connection:
            connection.autocommit = True
            cursor = connection.cursor()
            while not self.stopping.wait(1 / CHANGES_PER_SECOND):
                id, self.count = choices.randrange(ROWS), self.count + 1
                cursor.execute(f"UPDATE items SET {self.column} = {self.count} WHERE id = {id}")
                self.written[id] = self.count
                cursor.execute(f"SELECT max({self.other}) FROM items")
                if (highest := cursor.fetchone()[0]) > self.arrived:
                    self.arrivals.append(time.monotonic())
                    self.arrived = highest

    def stop(self):
        self.stopping.set()
        self.join()

    def longest_pause(self, since):
        times = [since, *(each for each in self.arrivals if each > since)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))


def await_flow(erp, shop):
    """Wait until two seconds' worth of new changes have gone each way."""
    from_erp, from_shop = (each.count + 2 * CHANGES_PER_SECOND for each in (erp, shop))
    until(lambda: shop.arrived > from_erp and erp.arrived > from_shop, 180)


def rows(server):
    return execute(server.dsn(), "SELECT id, erp, shop FROM items ORDER BY id")


@pytest.mark.long
@pytest.mark.parametrize("workers", [1])
def test_one_node_is_killed_one_frozen_and_one_added(etcd, tmp_path, workers):
    with ExitStack() as stack:
        servers = {name: stack.enter_context(PostgresServer()) for name in ("erp", "shop")}
        for server in servers.values():
            execute(server.dsn(), TABLE)
        execute(servers["erp"].dsn(), f"INSERT INTO items SELECT generate_series(0, {ROWS - 1}), 0, 0")
        (tmp_path / "hub.toml").write_text(hub_file(etcd, servers))
        nodes = {}

        def start(name, seed=None):
            flags = ["--name", name, "--hub", str(tmp_path / "hub.toml")]
            flags += ["--join", nodes[seed].addresses["peers"]] if seed else []
            flags += ["--workers", str(workers)] if workers > 1 else []
            nodes[name] = stack.enter_context(started(tmp_path / name, *flags))
            stack.callback(lambda: (tmp_path / f"{name}.log").write_text(nodes[name].stderr))

        def send(name, number):
            os.killpg(nodes[name].process.pid, number)  # with its workers

        def await_runner(name):
            """It has last said that it runs the system, not that it has stopped."""
            said = "This node runs shop", "This node stops running shop"
            until(lambda: nodes[name].stderr.rfind(said[0]) > nodes[name].stderr.rfind(said[1]), 180)

        def event(description, action, runner):
            since = time.monotonic()
            action()
            await_runner(runner)
            await_flow(erp, shop)
            print(f"{description}: changes paused for {max(erp.longest_pause(since), shop.longest_pause(since)):.1f} s")

        start("n1"), start("n2", "n1"), start("n3", "n1")
        until(lambda: len(rows(servers["shop"])) == ROWS, 180)
        erp, shop = Application("erp", "shop", servers["erp"]), Application("shop", "erp", servers["shop"])
        for application in (erp, shop):
            application.start()
            stack.callback(application.stop)
        await_runner("n1")
        await_flow(erp, shop)

        event("killed", lambda: send("n1", signal.SIGKILL), "n2")
        event("frozen", lambda: send("n2", signal.SIGSTOP), "n3")
        event("added", lambda: start("added", "n3"), "added")
        event("thawed", lambda: (send("n2", signal.SIGCONT), nodes["n2"].wait_for("stops running")), "added")

        erp.stop(), shop.stop()
        expected = [(id, erp.written[id], shop.written[id]) for id in range(ROWS)]
        try:
            until(lambda: all(rows(server) == expected for server in servers.values()), 180)
        finally:
            assert [rows(server) for server in servers.values()] == [expected, expected]
