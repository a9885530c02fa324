"""The addresses at which members serve clients, so that a client can be sent to the holder of a bucket.

Each member keeps its own address in a register of a reserved bucket. Nothing is written while every member holds every
bucket, since clients then need no routing.
"""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from crdtsync.config import split_address
from crdtsync.errors import Closed, CrdtsyncError
from crdtsync.replication.peers import MEMBER
from crdtsync.rows.keys import NODES_BUCKET
from crdtsync.service.listener import UNIX
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.node.node import Node

log = logging.getLogger("crdtsync.service")


def publish(node: Node, bound: str) -> None:
    """Advertise the address `bound`, unless it is a Unix socket, is not needed, or is advertised already."""
    try:
        if not bound or bound.startswith(UNIX) or node.state != MEMBER or not node.local.holdings.shares():
            return
        register, address = node.bucket(NODES_BUCKET).lwwregister(node.name), advertised(bound, node.address)
        if register.value != address:
            register.set(address)
    except Closed:
        pass
    except CrdtsyncError as error:
        log.warning("%s: cannot advertise its address to clients: %s", node.name, error)


def advertised(bound: str, peers: str) -> str:
    """Return the address to advertise. A wildcard host is replaced by that of `peers`, the address that peers dial."""
    host, port = split_address("serve", bound)
    with suppress(ValueError):  # a host name
        if ipaddress.ip_address(host).is_unspecified and peers:
            return f"{peers.rpartition(':')[0]}:{port}"
    return bound


def endpoints(node: Node, names: Iterable[str]) -> list[pb.Endpoint]:
    """Return these members with their addresses, which are empty if they are not known."""
    found = [pb.Endpoint(node=name) for name in names]
    with suppress(CrdtsyncError):  # the node is closing, or is an edge node
        for endpoint in found:
            address = node.bucket(NODES_BUCKET).lwwregister(endpoint.node).value
            endpoint.address = address if isinstance(address, str) else ""
    return found
