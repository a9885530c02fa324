"""A hub with a node at each site.  The source's node is the office, which the others dial through a line."""

import tomllib

import tomlkit

from crdtsync.devtools.demo.line import Line
from crdtsync.devtools.ports import free_port
from tests.hub.careless.hub import Hub


class Nodes:
    """It stands in for a trial's `Hub`.  Commands go to the office, and starts, stops and reloads concern all nodes.

    In a mesh, the branches listen too.  All nodes then find each other, and need no line.
    """

    def __init__(self, folder, sites, *, is_mesh):
        self.file = folder / "hub.toml"
        self.file.touch()
        port = free_port()
        self.lines = {site: Line(port) for site in sites[1:]}
        self.of = {sites[0]: _node(folder, sites[0], "--listen", f"127.0.0.1:{port}")}
        for site, line in self.lines.items():
            listen = f"127.0.0.1:{free_port()}" if is_mesh else ""
            self.of[site] = _node(folder, site, "--listen", listen, "--join", line.address)
        self._office = self.of[sites[0]]
        self.strict_status, self.conflicts = self._office.strict_status, self._office.conflicts

    @property
    def is_running(self):
        return all(node.is_running for node in self.of.values())

    @property
    def logs(self):
        return [node.log for node in self.of.values()]

    def start(self):
        self._hand_out_file()
        for node in self.of.values():
            node.start()

    def kill(self):
        for node in self.of.values():
            node.kill()

    def stop(self):
        for node in self.of.values():
            node.stop()

    def command(self, *arguments):
        if arguments[0] == "reload":
            self._hand_out_file()
        return self._office.command(*arguments)

    def _hand_out_file(self):
        for node in self.of.values():
            document = tomllib.loads(self.file.read_text())
            for site, system in zip(self.of, document["systems"].values(), strict=True):
                system["nodes"] = [site.name]
                if node is not self.of[site]:
                    system |= dict.fromkeys(system.keys() & {"dsn", "url", "path"}, "${ONLY_SET_AT_ITS_SITE}")
                elif "path" in system:
                    system["path"] = str(self.file.parent / system["path"])
            node.file.write_text(tomlkit.dumps(document))


def _node(folder, site, *options):
    (folder / site.name).mkdir()
    return Hub(folder / site.name, "", options=["--name", site.name, *options])
