"""Nodes with hubs on the virtual clock, which have the interfaces of a hub's process and of a line."""

import logging
from contextlib import contextmanager
from copy import deepcopy

import crdtsync.hub
from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.machine import SimulatedDisk
from crdtsync.errors import ConfigError
from tests.hub.careless.hub import Hub
from tests.hub.clock import clock
from tests.hub.idleness import settle

log = logging.getLogger("crdtsync.hub")
READY_SECONDS_MAX = 0.3


class Cluster(SimulatedCluster):
    """Its nodes are down at first.  All but the first have a line, over which their messages come and go."""

    def __init__(self, names, *, are_invited=False):
        super().__init__(clock.virtual, names[:1] if are_invited else names, has_sites=are_invited)
        for name in names[1:] if are_invited else ():
            self.add_site(name)
        self.lines = {name: VirtualLine(self, name) for name in names[1:]}
        self.frozen = set()  # the clocks of the nodes whose tasks get no step
        self._line_at = {self._addresses[name]: line for name, line in self.lines.items()}
        self._network.delay = self._delay
        self.time.may_step = lambda task: task.clock not in self.frozen
        for name in reversed(names):
            self.stop(name)

    def _delay(self, sender, receiver, size):
        """As between processes, a line only carries what passes between its site and the office."""
        lines = [self._line_at[each] for each in (sender, receiver) if each in self._line_at]
        return lines[0].delay(size) if len(lines) == 1 else self.delay

    def cut_lines(self):
        """Make the network agree with the lines."""
        self.heal()
        for name in (name for name, line in self.lines.items() if line.is_cut):
            self._network.cut(self._addresses[self.names[0]], self._addresses[name])

    def copy_of_disk(self, name):
        disk, copy = self._disks[name], SimulatedDisk()
        copy.files, copy.table = {file: bytearray(data) for file, data in disk.files.items()}, deepcopy(disk.table)
        return copy

    def replace_disk(self, name, disk):
        self._disks[name] = disk


class VirtualLine:
    """It stands in for a `Line`."""

    def __init__(self, cluster, name):
        self.round_trip, self.bits_per_second, self.is_cut = 0.0, None, False
        self._cluster, self._is_silent = cluster, False

    def delay(self, size):
        """Return the seconds that a message of so many bytes takes, or None if it is lost."""
        sending = 8 * size / self.bits_per_second if self.bits_per_second else 0
        return None if self._is_silent else self._cluster.delay + self.round_trip / 2 + sending

    def cut(self):
        self.is_cut = True
        self._cluster.cut_lines()

    def silence(self):
        self._is_silent = True

    def heal(self):
        """Nothing sends a lost message again, so a connection does not outlast a silence."""
        if self._is_silent:
            self.cut()
        self.is_cut = self._is_silent = False
        self._cluster.cut_lines()


class VirtualHub(Hub):
    """It stands in for a `Hub`, whose commands it keeps.  Its `address` is the name of its node."""

    def __init__(self, folder, cluster, name, log_file):
        self.file, self.log, self.address = folder / "hub.toml", log_file, name
        self._cluster, self._running, self._backup = cluster, None, None

    @property
    def is_running(self):
        return self._running is not None

    @property
    def node(self):
        return self._running.node

    @property
    def store(self):
        return self._running.pipeline.state

    def start(self):
        """Like a process, it ends at once if it refuses its file."""
        if self.is_running:
            return
        try:
            self._running = self._run()
        except ConfigError as error:
            log.error("%s", error)
            self.stop()
        else:  # a process works for a moment before it says that it is ready
            clock.sleep(self._running.node.time_source.random.uniform(0, READY_SECONDS_MAX))

    def _run(self):
        config = crdtsync.hub.load(self.file)
        return crdtsync.hub.run(self.start_node(), config, scheduler=clock.virtual)

    def settle(self):
        settle(self._running)

    def start_node(self):
        """Without its hub, it only replicates."""
        return (self._cluster.node if self._cluster.is_up(self.address) else self._cluster.start)(self.address)

    def kill(self):
        self._running = None
        if self._cluster.is_up(self.address):
            self._cluster.kill(self.address)

    def stop(self):
        if self.is_running:
            self._running.stop()
        self._running = None
        if self._cluster.is_up(self.address):
            self._cluster.stop(self.address)

    @contextmanager
    def frozen(self):
        clocks = {self._running.node.time_source} if self.is_running else set()
        self._cluster.frozen |= clocks
        try:
            yield
        finally:
            self._cluster.frozen -= clocks

    def copy_directory(self):
        self._backup = self._cluster.copy_of_disk(self.address)

    def restore(self):
        self.stop()
        self._cluster.replace_disk(self.address, self._backup)
