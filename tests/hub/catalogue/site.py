"""A hub on the virtual clock, whose requests go straight to a stand-in."""

import sqlite3
import time
from collections import defaultdict
from contextlib import contextmanager
from email.utils import formatdate
from functools import lru_cache
from urllib.parse import parse_qsl, urlsplit

import pytest
from urllib3 import HTTPHeaderDict

import crdtsync.hub
from crdtsync.backup.chain import Chain
from crdtsync.backup.restorer import assign_cluster, load_chain
from crdtsync.config import make_config
from crdtsync.devtools.hub_sim.machine import SimulatedDisk, SimulatedMachine
from crdtsync.devtools.hub_sim.nodes import SETTINGS, kill_node
from crdtsync.devtools.hub_sim.virtual import EPOCH
from crdtsync.hub.connectors.httpclient import HttpClient, Response
from crdtsync.hub.connectors.sqlite import catalogue, database, file_watch, housekeeping
from crdtsync.hub.operations import actions, status, verify, views
from crdtsync.hub.store import state
from crdtsync.testing.webhooks import Request
from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.helpers import rows
from tests.hub.shop_setup.site import VARIABLES

WORK_SECONDS, IDLE_SECONDS = 0.15, 4.5  # together less than `failover_after`
DEFINITIONS = {}  # of tables, by the statement that has created each


class WithoutSocket:
    """For a subclass of a stand-in.  It is no context manager, since it has nothing to start or to close."""

    after_request = None  # a function that is called before the hub gets each answer

    def _bind(self, port):
        return "https://shop.invalid"

    def request(self, method, url, *, headers=None, body=None, batch=True):
        """In place of `HttpClient.request`."""
        parts, headers = urlsplit(url), {name.lower(): value for name, value in (headers or {}).items()}
        query = dict(parse_qsl(parts.query, keep_blank_values=True))
        answer = self._respond(Request(method, parts.path, query, headers, body or b""))
        if self.after_request:
            self.after_request()
        date = {"Date": formatdate(time.time(), usegmt=True)}
        return Response(answer.status, HTTPHeaderDict(answer.headers | date), answer.body)


@contextmanager
def virtual_time():
    """The stand-ins and parts of the connectors use the module `time`.  Each run starts at the same moment."""
    with pytest.MonkeyPatch.context() as outer:
        outer.setattr(time, "time", lambda: EPOCH)
        with clock.made_virtual(), pytest.MonkeyPatch.context() as inner:
            for name in ("time", "monotonic", "sleep"):
                inner.setattr(time, name, getattr(clock, name))
            yield


@contextmanager
def without_file_times(tables):
    """The hub notices a commit by the file's times, which are the machine's and would make a seed unrepeatable."""
    version_in_step = lru_cache(1)(lambda _: tables.version())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(file_watch, "file_state", lambda _: version_in_step(clock.virtual.steps))
        patch.setattr(database, "settled_state", lambda _: str(tables.version()))
        patch.setattr(housekeeping.Activity, "is_quiet", lambda _: True)
        yield


def wait(seconds, until=lambda: False):
    """Let time pass.  An idle hub's ticks are costly, so it stands still for most of a long wait."""
    deadline = clock.monotonic() + seconds
    clock.sleep(min(seconds, 2 * WORK_SECONDS))
    while (left := deadline - clock.monotonic()) > 0 and not until():
        clock.virtual.now += min(max(left - WORK_SECONDS, 0), IDLE_SECONDS)
        clock.sleep(min(left, WORK_SECONDS))


@contextmanager
def quick_sqlite():
    """Keep connections and definitions of tables.  Otherwise the hub spends most of a seed on parsing the schema."""
    connect, idle, read_definition = sqlite3.connect, defaultdict(list), catalogue._table

    def definition(db, name):
        if (entry := db.entry(name)) and entry.definition not in DEFINITIONS:
            DEFINITIONS[entry.definition] = read_definition(db, name)
        return entry and DEFINITIONS[entry.definition]

    class Reused(sqlite3.Connection):
        def close(self):
            self.rollback()
            idle[self.address].append(self)

    def connect_or_reuse(address, **options):
        if "mode=" not in str(address):  # as for a database in memory
            return connect(address, **options)
        kind = type("Reused", (Reused, options.pop("factory", sqlite3.Connection)), {})
        connection = idle[address].pop() if idle[address] else connect(address, factory=kind, **options)
        connection.address = address
        connection.execute("PRAGMA synchronous = OFF")
        return connection

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sqlite3, "connect", connect_or_reuse)
        patch.setattr(catalogue, "_table", definition)
        yield
    for connection in (each for connections in idle.values() for each in connections):
        sqlite3.Connection.close(connection)


class Site:
    def __init__(self, folder, shop, tables, monkeypatch):
        """Runs `hub init`.  Call it within `virtual_time`."""
        monkeypatch.setattr(HttpClient, "request", staticmethod(shop.stand_in.request))
        for name in VARIABLES:
            monkeypatch.delenv(name, raising=False)
        for name, value in shop.credentials.items():
            monkeypatch.setenv(name, value)
        file, self._backup = folder / "hub.toml", folder / "backup"
        done = call("hub", "init", str(file), "--from", shop.address, "--to", f"sqlite:///{tables.path}")
        assert done.code == 0, done.err
        self._config, self._disk = crdtsync.hub.load(file), SimulatedDisk()
        self._node = self._hub = None

    @property
    def is_running(self):
        return self._hub is not None

    def start(self):
        self._node = clock.open_node(disk=self._disk)
        self._hub = crdtsync.hub.run(self._node, self._config, scheduler=clock.virtual)

    def stop(self):
        if self._hub is not None:
            self._hub.stop()
            self._node.close()
        self._hub = None

    def kill(self):
        kill_node(clock.virtual, self._node)
        self._hub = None

    def back_up(self):
        with self._node.backup_stream() as stream:
            self._backup.write_bytes(b"".join(stream))

    def restore(self):
        self.stop()
        self._disk, chain = SimulatedDisk(), Chain([self._backup])
        store = SimulatedMachine(clock.virtual, self._disk, clock.skew).open_store(
            None, make_config(SETTINGS | {"name": "a"})
        )
        load_chain(store, chain, None)
        assign_cluster(store, chain.last.header.cluster, new_cluster=True)
        store.close()

    @property
    def state(self):
        return self._hub.pipeline.state

    def questions(self):
        return [views.conflict(self.state, each["id"]) for each in rows(self._hub, state.OPEN_CONFLICTS)]

    def answer(self, question, **choice):
        actions.resolve(self.state, question["id"], by="operator", reason="Checked", wait=0, **choice)

    def letters(self):
        return [f"{each['flow']} {each['key']}: {each['reason']}" for each in rows(self._hub, state.DEAD_LETTERS)]

    def complaints(self):
        found = status.status(self._hub.pipeline.state)
        conflicts = [f"conflict: {each}" for each in rows(self._hub, state.OPEN_CONFLICTS)]
        warnings = [each for each in found["warnings"] if "`latency_max`" not in each]  # the hub may have been down
        return [*self.letters(), *conflicts, *found["problems"], *warnings]

    def confirm_deletions(self):
        """Verification asks a person before it deletes a large share of the records, and these tables are small."""
        for conflict in (each for each in rows(self._hub, state.OPEN_CONFLICTS) if each["kind"] == "deletions"):
            if (side := conflict["sides"][0]["system"]) == "woo":
                actions.resolve(self._hub.pipeline.state, conflict["id"], by="operator", reason="Deleted", side=side)

    def verify(self):
        """Return the reports of the flows that were not in order."""
        reports = verify.verify(self._hub.pipeline.state, wait=600)
        return [each for each in reports if (each["state"], each["repaired"]) != ("verified", 0)]
