"""Routing in a cluster whose members hold different buckets: which node gets the calls on each bucket.

The client evaluates no bucket patterns. A node that lacks a bucket rejects the call and names the holders; the client
tries those, and stays with the one that responds. Until a node reports such a cluster, none of this is used.

A holder may be a member whose address the client was not given. Its advertised address is then used under the same
rules as a given one, and it must prove its name: by its certificate, or without TLS by its response to Describe.
"""

from __future__ import annotations

import random
import threading
from collections.abc import Collection, Iterable
from typing import TypeVar

from crdtsync.client.core.nodes import UNIX, Node, Nodes
from crdtsync.config import ConnectConfig
from crdtsync.errors import CrdtsyncError
from crdtsync.transport.pb import data_pb2 as pb

T = TypeVar("T")
# Routes other than a bucket's start with NUL, which no bucket name contains.
EVERY_BUCKET = "\0every"  # to a member that holds all buckets
ANY_MEMBER = "\0any"
_AMONG = "\0among\0"
MEMBERS_MAX = 1024  # advertised addresses that a client remembers
ROUTES_MAX = 10_000  # routes that it remembers


def among(names: Iterable[str]) -> str:
    """Return the route to any one of these members."""
    return _AMONG + "\0".join(names)


def names_in(route: str) -> list[str] | None:
    """Return the members of a route that `among` made, or None for any other route."""
    return route.removeprefix(_AMONG).split("\0") if route.startswith(_AMONG) else None


class Routes:
    """The known holders of each bucket, and the one in use. Thread-safe."""

    def __init__(self, nodes: Nodes, config: ConnectConfig, rng: random.Random) -> None:
        self._nodes, self._config, self._rng = nodes, config, rng
        self._lock = threading.Lock()
        self.active = False  # a node has reported that not every member holds every bucket
        self.members: dict[str, Node] = {}  # the advertised addresses, by node name
        self._barred: dict[str, str] = {}  # why an advertised address may not be used, by node name
        self._holders: dict[str, list[str]] = {}  # by route, as last reported
        self._chosen: dict[str, Node] = {}

    # -- learning

    def add_members(self, members: Iterable[pb.Endpoint]) -> None:
        """Record the addresses at which members serve clients."""
        with self._lock:
            self.active = True
            for member in members:
                if member.address and len(self.members) + len(self._barred) < MEMBERS_MAX:
                    self._add(member.node, member.address)

    def _add(self, name: str, address: str) -> None:
        known = self.members.get(name)
        if known is not None and (known.address == address or known.identified):
            return
        if reason := self._objection(name, address):
            self._barred[name] = reason
            return
        try:
            if known is None:
                self.members[name] = Node(address, self._config, expected=name)
            else:
                known.move(address, self._config)
            self._barred.pop(name, None)
        except CrdtsyncError as error:
            self._barred[name] = error.message

    def _objection(self, name: str, address: str) -> str:
        config = self._config
        if self._nodes.directory:
            return "A client of a directory calls no other node."
        if address.startswith(UNIX):
            return "It advertises a Unix socket."
        if config.tls_node and config.tls_node != name:
            return f"tls_node restricts this client to {config.tls_node}."
        if config.token and not config.tls_cert:
            return f"Without TLS, a token is sent only to the given addresses, and {address} is not one of them."
        return ""

    def set_holders(self, route: str, holders: Collection[pb.Endpoint]) -> None:
        """Record the holders that a node named when it rejected a call."""
        self.add_members(holders)
        names = [holder.node for holder in holders]
        with self._lock:
            self._rng.shuffle(names)  # spreads clients over the holders
            _remember(self._holders, route, names)

    def holders(self, route: str) -> list[str] | None:
        """Return the names of the members that can serve a route, or None if no node has named them."""
        return names_in(route) or self._holders.get(route)

    # -- choosing

    def node_for(self, route: str) -> Node:
        """Return the node that calls on a route go to."""
        if not self.active or not route:
            return self._nodes.current
        node = self._chosen.get(route)
        if node is None:
            candidates = self._candidates(route, ask_around=self.holders(route) is None)
            node = next((each for each in candidates if not each.down), candidates[0])
            with self._lock:
                _remember(self._chosen, route, node)
        return node

    def advance(self, route: str, tried: Collection[Node], ask_around: bool) -> bool:
        """Move a route to a node that has not been tried. If there is none, start again and return False.

        With `ask_around`, members that are not known to be holders are tried too, since they can name the holders.
        """
        candidates = self._candidates(route, ask_around)
        untried = min((node for node in candidates if node not in tried), key=lambda node: node.down, default=None)
        with self._lock:
            _remember(self._chosen, route, untried or candidates[0])
        return untried is not None

    def _candidates(self, route: str, ask_around: bool) -> list[Node]:
        """Return the holders, then the given addresses, and with `ask_around` all other members."""
        given = [self._nodes.current, *self._nodes.all]
        names, members = self.holders(route) or (), self.members.copy()
        found = [node for node in given if node.name in names]
        found += [members[name] for name in names if name in members]
        found += [*given, *(members.values() if ask_around else ())]
        by_address = {node.address: node for node in (*members.values(), *given)}
        return list(dict.fromkeys(by_address.get(node.address, node) for node in found))

    # -- explaining

    def barred(self, name: str) -> bool:
        """Return whether the client's settings leave it no address for a member."""
        return name in self._barred and not self._nodes_named(name)

    def trouble(self, name: str) -> str:
        """Describe why a holder could not be used."""
        troubles = [f"{name} at {node.address}: {node.trouble}" for node in self._nodes_named(name) if node.trouble]
        unused = self._barred.get(name, "It advertises no address for clients.")
        return (troubles[0] if troubles else f"{name}: {unused}").rstrip(".")

    def _nodes_named(self, name: str) -> list[Node]:
        member = self.members.get(name)
        given = [node for node in self._nodes.all if node.name == name or (member and node.address == member.address)]
        return given if member is None else [*given, member]


def _remember(known: dict[str, T], route: str, value: T) -> None:
    if route not in known and len(known) >= ROUTES_MAX:
        del known[next(iter(known))]
    known[route] = value
