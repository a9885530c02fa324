"""Whether some databases can interleave their ids, and what has to be set for that.  It changes nothing."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors.sequences import HasSequences
from crdtsync.hub.connectors.series import Series, ServerSeries
from crdtsync.hub.rules.ids.interleaving.allotment import allot

RECONNECT = "The settings reach only new connections, so restart the applications afterwards."


@dataclass
class Assessment:
    obstacle: str = ""  # a sentence, if no setting would help
    series: dict[str, Series] = field(default_factory=dict)  # by system, once `changes` have been made
    changes: dict[str, str] = field(default_factory=dict)  # by system, how its server has to be set

    @property
    def is_possible(self) -> bool:
        return not self.obstacle

    @property
    def is_ready(self) -> bool:
        return not (self.obstacle or self.changes)

    @property
    def advice(self) -> list[str]:
        """A line for each server that has to be set, and one about the applications."""
        lines = [f"For the server of {name}: {text}" for name, text in self.changes.items()]
        return [*lines, RECONNECT] if lines else []


def assess(connectors: Iterable[Connector]) -> Assessment:
    """`connectors` are those of the databases that insert rows, the source's first.  Raises Unavailable."""
    servers: dict[str, ServerSeries] = {}
    others = []
    for connector in connectors:
        name, catalogue = connector.system.name, connector.catalogue()
        if not isinstance(catalogue, HasSequences):
            return Assessment(f"{name} counts on from its highest id, so it cannot leave out the ids of the others.")
        if isinstance(sequences := catalogue.sequences(), ServerSeries):
            servers[name] = sequences
        else:
            others.append(name)
    by_process: dict[str, str] = {}
    for name, server in servers.items():
        if (first := by_process.setdefault(server.process(), name)) != name:
            return Assessment(f"{first} and {name} are on one server, which numbers all its databases in one way.")
    present = {name: server.series() for name, server in servers.items()}
    wanted = allot(present, others)
    changed = (name for name in servers if wanted[name] != present[name])
    return Assessment("", wanted, {name: servers[name].how_to_set(wanted[name]) for name in changed})
