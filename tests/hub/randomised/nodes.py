"""A hub with a node at each site.  The source's node is the office, which the others dial through a line."""

import tomllib
from contextlib import ExitStack, contextmanager

import tomlkit


class Nodes:
    """It stands in for a trial's `Hub`.  Commands go to the office, and all else concerns all nodes."""

    def __init__(self, folder, nodes):
        """`nodes` has a hub for each site, the office's first."""
        self.file, self.of, self._office = folder / "hub.toml", nodes, next(iter(nodes.values()))
        self.strict_status, self.conflicts = self._office.strict_status, self._office.conflicts

    @property
    def address(self):
        return self._office.address

    @property
    def is_running(self):
        return all(node.is_running for node in self.of.values())

    @property
    def logs(self):
        return list(dict.fromkeys(node.log for node in self.of.values()))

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

    @contextmanager
    def frozen(self):
        with ExitStack() as stack:
            for node in self.of.values():
                stack.enter_context(node.frozen())
            yield

    def back_up(self):
        self.stop()
        for node in self.of.values():
            node.copy_directory()
        self.start()

    def restore(self):
        for node in self.of.values():
            node.restore()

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
