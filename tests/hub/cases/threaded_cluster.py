"""Real nodes with threads and directories, which have the operations of the simulator's `SimulatedCluster`."""

import shutil

from msgspec.structs import replace

import crdtsync
from crdtsync.backup.restorer import restore
from crdtsync.devtools.hub_sim.nodes import SETTINGS
from crdtsync.transport.memory import MemoryNetwork, MemoryTransport
from tests.system.integration.waiting import until

PATIENCE_SECONDS = 120.0
OWN_SETTINGS = {"close_timeout": 0.001, "reconnect_max": 0.1, "join_timeout": PATIENCE_SECONDS}


class ThreadedCluster:
    """A context manager.  The network is in memory.  The `spokes` open no port, and dial all the nodes that do."""

    def __init__(self, folder, names, spokes):
        self._folder, self._spokes, self._founder = folder, spokes, names[0]
        self._addresses = {name: f"127.0.0.1:{port}" for port, name in enumerate(names, 1)}
        self._network, self._nodes, self._apart = MemoryNetwork(), {}, set()

    def __enter__(self):
        try:
            for name in self._addresses:
                self.start(name)
            until(self._is_formed, PATIENCE_SECONDS)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *exception):
        for name in list(self._nodes):
            self.kill(name)

    def node(self, name):
        return self._nodes[name]

    def is_up(self, name):
        return name in self._nodes

    def start(self, name):
        def transport(config):
            return MemoryTransport(replace(config, listen=self._addresses[name]), self._network)

        settings = SETTINGS | OWN_SETTINGS | self._network_settings(name)
        self._nodes[name] = crdtsync.open(self._folder / name, name=name, transport=transport, **settings)
        return self._nodes[name]

    def _network_settings(self, name):
        if len(self._addresses) == 1:
            return {}
        seeds = [address for other, address in self._addresses.items() if other not in (name, *self._spokes)]
        if name in self._spokes:
            return {"join": seeds}
        return {"listen": self._addresses[name], "join": [] if name == self._founder else seeds}

    def kill(self, name):
        """The node sends nothing more.  Its directory keeps every write that has returned, as after `kill -9`."""
        self._split({name}, self._apart - {name})
        self._nodes.pop(name).close()
        self._split(self._apart)

    def partition(self, names):
        """Cut these nodes off from the others."""
        self._apart = set(names)
        self._split(self._apart)

    def heal(self):
        self.partition([])

    def _split(self, *groups):
        """The nodes that are not named form one more group."""
        sides = *groups, set(self._addresses).difference(*groups)
        self._network.partition([[self._addresses[name] for name in side] for side in sides])

    def await_replication(self):
        """Wait until each node has what those in its reach have written so far."""
        nodes = [node for name, node in self._nodes.items() if name not in self._apart]
        for token in [node.token() for node in nodes] if len(nodes) > 1 else ():
            for node in nodes:
                node.wait_for(token, PATIENCE_SECONDS)

    def backup(self, name):
        with self._nodes[name].backup_stream() as stream:
            return b"".join(stream)

    def restore(self, name, backup):
        """The node joins another that is up.  Without one, it founds a new cluster."""
        self.kill(name)
        shutil.rmtree(self._folder / name)
        (file := self._folder / f"{name}.backup").write_bytes(backup)
        restore(file, self._folder / name, name=name, new_cluster=not self._nodes)
        self._founder = next(iter(self._nodes), name)
        self.start(name)

    def _is_formed(self):
        states = [member["state"] for node in self._nodes.values() for member in node.members().values()]
        return len(self._nodes) == 1 or states == ["member"] * len(self._nodes) ** 2
