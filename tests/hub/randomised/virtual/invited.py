"""An office with invited sites.  The trial's file has all databases, and each node takes its part of that."""

import tomllib

import tomlkit

from tests.hub import invited
from tests.hub.randomised.nodes import Nodes
from tests.hub.randomised.virtual.hubs import VirtualHub


class InvitedNodes(Nodes):
    def __init__(self, folder, sites, cluster):
        names, log_file = [site.name for site in sites], folder / "hub.log"
        nodes = [_Office(folder, cluster, names, log_file)]
        nodes += [_Site(folder, cluster, name, log_file, place) for place, name in enumerate(names[1:], 1)]
        super().__init__(folder, dict(zip(sites, nodes, strict=True)))

    def back_up(self):
        """Only the office is backed up and restored, and its sites keep their nodes."""
        self._office.back_up()
        self.start()

    def restore(self):
        self.stop()
        self._office.restore()

    def _hand_out_file(self):
        self._office.take_file()


class _Office(VirtualHub):
    def __init__(self, folder, cluster, names, log_file):
        super().__init__(folder, cluster, names[0], log_file)
        self._whole, self.file, self._names = self.file, folder / "office.toml", names

    def take_file(self):
        document = tomllib.loads(self._whole.read_text())
        nodes = dict(list(zip(document["systems"], self._names, strict=True))[1:])
        self.file.write_text(tomlkit.dumps(invited.for_office(document, nodes)))
        invited.register(self.start_node(), document, nodes)

    def back_up(self):
        self.start_node()
        self._backup = self._cluster.backup(self.address)

    def restore(self):
        self._cluster.restore(self.address, self._backup)
        self.stop()


class _Site(VirtualHub):
    def __init__(self, folder, cluster, name, log_file, place):
        super().__init__(folder, cluster, name, log_file)
        self._place = place

    def _run(self):
        document = tomllib.loads(self.file.read_text())
        return invited.run_site(self.start_node(), document, list(document["systems"])[self._place], self.file.parent)
