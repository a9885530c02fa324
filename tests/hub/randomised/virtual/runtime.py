"""What a trial needs to run in virtual time.  `processes.Processes` explains the methods."""

import logging
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial

import pytest

import crdtsync.hub
from crdtsync.cli.commands.hub import finding, remove
from crdtsync.cli.options import Remote
from crdtsync.errors import Unreachable
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Task
from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.randomised.nodes import Nodes
from tests.hub.randomised.virtual.computer import virtual_computer
from tests.hub.randomised.virtual.hubs import Cluster, VirtualHub
from tests.hub.randomised.virtual.invited import InvitedNodes

LONG_SECONDS = 3600
STEP_SECONDS = (0, 0, 0.003, 0.02, 0.06)


@contextmanager
def simulation(plan, folder, sites):
    with virtual_computer(plan.seed), _log_in(folder / "hub.log"), pytest.MonkeyPatch.context() as patch:
        names = [site.name for site in (sites if plan.setup.has_nodes else sites[:1])]
        with Cluster(names, are_invited=plan.setup.has_invited_sites) as cluster:
            _lead_commands_to(cluster, names[0], folder, patch)
            yield Simulation(plan.setup, folder, sites, cluster)


class Simulation:
    def __init__(self, setup, folder, sites, cluster):
        def hub_in(place, site):
            place.mkdir(exist_ok=True)
            return VirtualHub(place, cluster, site.name, folder / "hub.log")

        self.lines = {site: cluster.lines[site.name] for site in sites if site.name in cluster.lines}
        if setup.has_invited_sites:
            self.hub = InvitedNodes(folder, sites, cluster)
        elif setup.has_nodes:
            self.hub = Nodes(folder, {site: hub_in(folder / site.name, site) for site in sites})
        else:
            self.hub = hub_in(folder, sites[0])

    def run_beside(self, job, steps):
        task = _started("application", steps)
        result = job()
        assert task.join(LONG_SECONDS)
        return result

    def in_background(self, steps):
        task = _started("background", steps)
        return partial(clock.virtual.remove, task)

    def end_step(self, dice):
        """Statements take no virtual time, so without a pause the hub would see those of many steps at once."""
        clock.sleep(dice.choice(STEP_SECONDS))

    def hold_locks(self, seconds):
        """No time passes, since the hub could not wait for a lock."""

    @contextmanager
    def briefly_frozen(self):
        with self.hub.frozen():
            yield

    def remove(self, options, kill_after=None):
        """Nothing can end a call without running its `finally` blocks, so this kill is more like Ctrl-C."""

        def interruption():
            yield kill_after
            raise KeyboardInterrupt

        with ExitStack() as stack:
            if kill_after is not None:
                stack.callback(clock.virtual.remove, _started("interruption", interruption()))
            done = call("hub", "remove", str(self.hub.file), *options, "--yes", "--node", self.hub.address)
        return done.code, done.out + done.err


def _started(name, steps):
    task = Task(name, steps, clock.virtual.clock())
    task.start(clock.virtual)
    return task


def _lead_commands_to(cluster, name, folder, patch):
    """A command gets the node itself, in place of a client or a data directory.  It opens no connection."""

    def client(remote, nodes=()):
        (wanted,) = nodes or remote.nodes
        wanted = wanted if wanted in cluster.names else name
        if not cluster.is_up(wanted):
            raise Unreachable(f"The node {wanted} is down.")
        return nullcontext(cluster.node(wanted))

    def state_for_removal(config, remote, nodes, stack):
        if cluster.is_up(name):
            return State(cluster.node(name), config.hub.bucket), None
        node = cluster.start(name)
        stack.callback(cluster.stop, name)
        return State(node, config.hub.bucket), partial(crdtsync.hub.run, node, scheduler=clock.virtual)

    patch.setattr(Remote, "client", client)
    patch.setattr(remove, "_state", state_for_removal)
    patch.setattr(finding, "_directories", lambda *folders: [folder])
    patch.setattr(finding, "opened_copies", lambda directory, stack: None)


@contextmanager
def _log_in(path):
    """All nodes share this file."""
    logger, handler = logging.getLogger("crdtsync"), logging.FileHandler(path)
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
    level, propagates = logger.level, logger.propagate
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    logger.propagate = False
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)
        logger.propagate = propagates
        handler.close()
