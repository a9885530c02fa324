"""A queue to which the hub appends, as for `deliver = "changes"`.  It keeps every message, and repeats too."""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy
from typing import NamedTuple

from crdtsync.devtools.hub_sim.systems.connector import MemoryConnector
from crdtsync.devtools.hub_sim.systems.network import Network, Server
from crdtsync.hub.connector import Result, Write
from crdtsync.hub.spec import Flow


class Message(NamedTuple):
    resource: str
    time: float  # of its arrival, by the network's clock
    write: Write


class Queue(Server):
    TYPE = "crdtsync.devtools.hub_sim.systems.queue:QueueConnector"

    def __init__(self, network: Network) -> None:
        super().__init__(network)
        self.messages: list[Message] = []


class QueueConnector(MemoryConnector[Queue]):
    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        now = self.network.clock.time()
        self.server.messages += [Message(flow.resource, now, deepcopy(write)) for write in writes]
        return [Result() for _ in writes]
