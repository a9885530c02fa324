"""Carries out the engine's effects in order. `Node` and the simulator share this code."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Protocol

from crdtsync.replication.effects import Connect, Disconnect, Effect, Notify, Persist, Resolve, Send
from crdtsync.replication.messages import Message


class Network(Protocol):
    """The part of a transport that effects need; see transport/base.py."""

    def connect(self, address: str) -> None: ...
    def resolve(self, address: str) -> None: ...
    def send(self, link: int, message: Message) -> bool: ...
    def disconnect(self, link: int, reason: str = "") -> None: ...


class Driver:
    """Applies effects to a network and a store. Not thread-safe: one thread drives an engine."""

    def __init__(
        self, network: Network, flush: Callable[[], None], notify: Callable[[str, dict[str, Any]], None]
    ) -> None:
        """`flush` makes the store durable. `notify` receives each event's name and details."""
        self.network, self.flush, self.notify = network, flush, notify

    def apply(self, effects: Iterable[Effect]) -> None:
        """Carry out one result of `Engine.take_effects()`.

        An error from `flush` propagates and the remaining effects are dropped, because messages after a Persist assume
        durable state. Peers then see a silent link, and everything is resent on the next one.
        """
        for effect in effects:
            if isinstance(effect, Send):
                self.network.send(effect.link, effect.message)
            elif isinstance(effect, Persist):
                self.flush()
            elif isinstance(effect, Connect):
                self.network.connect(effect.address)
            elif isinstance(effect, Resolve):
                self.network.resolve(effect.address)
            elif isinstance(effect, Disconnect):
                self.network.disconnect(effect.link, effect.reason)
            elif isinstance(effect, Notify):
                self.notify(effect.event, effect.details)
