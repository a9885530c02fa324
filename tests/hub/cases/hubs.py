"""Runs the nodes of a setting with their hubs, in this process.  `threaded_hubs` does so on the machine's clock."""

import tomllib
from collections import Counter
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

import pytest
import tomlkit

import crdtsync.hub
from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.operations.verify import verify_own
from crdtsync.hub.stages.outbound.numbers import _Writer
from tests.cli.running import call
from tests.hub import invited
from tests.hub.cases.dimensions import BRANCH, OFFICE, RESTORES_OF_HUB
from tests.hub.cases.tables import OWN_REGION
from tests.hub.clock import clock

STANDBYS = ("standby", "witness")  # a takeover needs a majority of three nodes


class Waits(NamedTuple):
    """Says for how many seconds a run lets the hubs work before each of its steps."""

    look: float  # The run compares the databases at this interval.
    head_start: float  # The hub reads one log for so long before it gets the other.
    calm: float  # Databases that agree count as settled once nothing has changed for so long.
    answer: float  # The operator answers once nothing has changed for so long.
    patience: float  # Databases that differ are given up after so long a calm.  A dead letter is tried every 10 s.


def file_of_init(setting, folder, sites):
    """Return the document that `hub init` writes, with the setting's ids."""
    path, (office, *others) = folder / "hub.toml", sites
    targets = [part for site in others for part in ("--to", site.url)]
    counters = ["--counters", "items.quantity"] * (setting.extra == "counter")
    done = call("hub", "init", str(path), "--from", office.url, *targets, "--two-way", *counters)
    assert done.code == 0, done
    file = tomllib.loads(path.read_text())
    assert list(file["systems"]) == [site.name for site in sites]
    for name in file["entities"].keys() & {"items", "parts"} if setting.key in ("shared", "local") else ():
        file["entities"][name]["ids"] = setting.key
    if setting.key in ("ranges", "interleaved"):
        assert f'ids = "{setting.key}"' in path.read_text(), f"`hub init` has chosen other ids: {done}"
    return file


def hub_file(setting, folder, sites, draft=file_of_init):
    """Return the text of a `draft`, with the keys that choose the setting's layout."""
    file = draft(setting, folder, sites)
    for name, system in file["systems"].items():
        if len(nodes_of(setting)) > 1:
            system["nodes"] = runners_of(setting, name)
        if setting.layout == "subsets" and name == BRANCH:
            system["subset"] = f"region = '{OWN_REGION}'"
        if setting.engine == "sqlite":
            system["check_interval"] = "250ms"  # each look at an idle file costs processor time
    if setting.incident == "takeover":
        file["hub"] = {"failover_after": "2s" if setting.engine == "sqlite" else "5s"}
    return tomlkit.dumps(file)


def runners_of(setting, system):
    """Return the nodes that may run a system, the preferred one first."""
    if setting.layout == "sites" and system == BRANCH:
        return [BRANCH]
    return [OFFICE, *STANDBYS] if setting.incident == "takeover" else [OFFICE]


def nodes_of(setting):
    return list(dict.fromkeys(node for site in setting.sites for node in runners_of(setting, site)))


class Hubs:
    """Runs the hubs while it is entered.  It calls `on_delivery(system)` just after a hub's commit to a database.

    A subclass has a clock: its `WAITS`, `now()`, and `work(seconds)`, which lets the hubs work for so long.
    """

    def __init__(self, setting, folder, sites, on_delivery, draft=file_of_init):
        self._setting, self._path, self._on_delivery = setting, folder / "hub.toml", on_delivery
        self._text, self._names = hub_file(setting, folder, sites, draft), nodes_of(setting)
        self._hubs, self._held, self._cleanup = {}, Counter(), ExitStack()

    def change_file(self, change):
        """The hubs that start from now on have the text that `change` makes of the present one."""
        self._text = change(self._text)

    def __enter__(self):
        committing = _Writer.committing

        @contextmanager
        def reported(sender):
            with committing(sender) as numbers:
                yield numbers
                if sender.sending:
                    self._report_delivery(min(sender.sending).partition(".")[0])

        self._cluster = self._cleanup.enter_context(self._open_cluster([BRANCH] if BRANCH in self._names else []))
        self._cleanup.enter_context(pytest.MonkeyPatch.context()).setattr(_Writer, "committing", reported)
        return self

    def __exit__(self, *exception):
        self._cleanup.close()

    def _report_delivery(self, system):
        self._on_delivery(system)

    @property
    def store(self):
        """Return the state as an operator at the office sees it, or None while its nodes are down."""
        names = runners_of(self._setting, OFFICE)
        return next((self._hubs[name].pipeline.state for name in names if name in self._hubs), None)

    def start(self):
        """Start the hubs that are not running."""
        for name in self._names:
            if name not in self._hubs:
                node = self._cluster.node(name) if self._cluster.is_up(name) else self._cluster.start(name)
                self._hubs[name] = self._run(node)

    def _run(self, node):
        text, document = self._text, tomllib.loads(self._text)
        if self._setting.is_invited:
            if node.name == BRANCH:
                return invited.run_site(node, document, BRANCH, self._path.parent)
            invited.register(node, document, {BRANCH: BRANCH})
            text = tomlkit.dumps(invited.for_office(document, [BRANCH]))
        return crdtsync.hub.run(node, crdtsync.hub.parse(text, self._path), scheduler=self._scheduler_of(node.name))

    def kill(self, system):
        """Kill the node that is preferred for this system."""
        name = runners_of(self._setting, system)[0]
        del self._hubs[name]
        self._cluster.kill(name)

    def back_up(self):
        return self._cluster.backup(OFFICE)

    def restore(self, backup):
        self._hubs.pop(OFFICE).stop()
        self._cluster.restore(OFFICE, backup)
        self.start()

    def verify(self):
        verify_own(self.store, "", wait=self.WAITS.patience)

    def differences(self, flow):
        """Return what `hub reconcile --limit 0` lists for a flow, at the node that runs its system."""
        hub = next(hub for hub in self._hubs.values() if flow.partition(".")[0] in hub.roles)
        (found,) = Reconciler(hub.pipeline.state, hub.config.as_loaded, limit=0).with_store(flow)
        assert not (found["error"] or found["skipped"]), found
        return found["differences"]

    @contextmanager
    def not_reading(self, system):
        """The hub does not read this database's log, but goes on writing to it."""
        self._held[f"stream/{system}"] += 1
        self._stall(set(+self._held))
        yield
        self._held[f"stream/{system}"] -= 1
        self._stall(set(+self._held))

    @contextmanager
    def not_hearing(self, system):
        """The office learns nothing of this database's changes.  A site with a node of its own is cut off.

        A node that is restored meanwhile cannot start before it reaches another member, so then only the log waits.
        """
        setting = self._setting
        has_to_join = setting.incident in RESTORES_OF_HUB and setting.moment == "between" and not setting.is_invited
        if runners_of(setting, system) == [BRANCH] and not has_to_join:
            self._cluster.partition([BRANCH])
            yield
            self._cluster.heal()
        else:
            with self.not_reading(system):
                yield


class VirtualHubs(Hubs):
    WAITS = Waits(look=0.5, head_start=3.0, calm=1.5, answer=3.0, patience=30.0)

    def now(self):
        return clock.monotonic()

    def work(self, seconds):
        clock.sleep(seconds)

    def _open_cluster(self, sites):
        members = [name for name in self._names if name not in sites]
        cluster = SimulatedCluster(clock.virtual, members, has_sites=bool(sites))
        for name in sites:
            cluster.add_site(name)
        return cluster

    def _scheduler_of(self, name):
        return clock.virtual

    def _stall(self, tasks):
        clock.stall(*tasks)
