"""The nodes that a client can use, and which of them is current.

The client stays with one node while it responds. Otherwise it fails over to the next in the list: immediately until all
have been tried, then with backoff.
"""

from __future__ import annotations

import ipaddress
import os
import random
import threading
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from urllib.parse import quote

from crdtsync.client.core.encode import instance_field
from crdtsync.config import HOST_CHARACTERS, ConnectConfig, check_address, is_loopback, split_address
from crdtsync.errors import ConfigError, InsecureAddress
from crdtsync.sharing.sockets import check_unix_address

UNIX = "unix:"
Addresses = str | os.PathLike[str] | Iterable[str]


class Instance:
    """One incarnation of one node, as reported by Describe. A restart or another node gives a new Instance.

    Per-incarnation state belongs here, so that a thread that still uses the previous incarnation cannot mix them up.
    """

    def __init__(self, node: Node, name: str = "", number: int = 0, store: int = 0, partial: bool = False) -> None:
        self.node, self.name = node, name
        self.store = store  # stays the same for as long as the node can recognise earlier request ids
        self.stamp = instance_field(number)  # appended to every request to it
        self.session_version = 0  # the version of the client's session that it is known to have
        self.partial = partial  # it or its cluster's members hold only some buckets, so it catches up bucket by bucket
        self.bucket_versions: dict[str, int] = {}  # if `partial`: `session_version` for each bucket, and "" for all

    def same_store(self, sent: Instance) -> bool:
        """Return whether it has the same store as `sent`, and so knows the request ids that were sent there."""
        return (self.name, self.store) == (sent.name, sent.store)


class Node:
    """One address, and the node that was last seen there."""

    def __init__(self, address: str, config: ConnectConfig, expected: str = "", is_directory: bool = False) -> None:
        """`expected` is the name that the node must have, if the address was advertised rather than given."""
        self.expected, self.is_directory = expected, is_directory
        self.move(address, config)
        self.instance = Instance(self)  # from the last Describe
        self.identified = False  # Describe has succeeded, and the connection has not failed since
        self.connected: Callable[[], bool] = lambda: True  # whether that connection is still up, as far as is known
        self.trouble = ""  # the last failure

    def move(self, address: str, config: ConnectConfig) -> None:
        """Set the address. Raises ConfigError or InsecureAddress."""
        self.target = address if self.is_directory else target_of(address, config)
        self.address = address
        self.resolved = not self.is_directory and _has_host_name(address)  # it may get other IP addresses
        self.names_host = False  # whether the TLS hello has the address's host name; see `security.hello`

    @property
    def name(self) -> str:
        """The node's name from the last Describe."""
        return self.instance.name

    @property
    def known(self) -> bool:
        """Whether `instance` is still valid. A new connection may lead to a different node."""
        return self.identified and self.connected()

    @property
    def down(self) -> bool:
        """Whether its connection has failed, and has not worked since."""
        return bool(self.trouble) and not self.identified

    def __str__(self) -> str:
        return f"{self.name} at {self.address}" if self.name else self.address


def _has_host_name(address: str) -> bool:
    if address.startswith(UNIX):
        return False
    try:
        ipaddress.ip_address(split_address("The address", address)[0])
    except ValueError:
        return True
    return False


def _directory_in(addresses: Sequence[object]) -> str:
    """Return the absolute path of the data directory that is given instead of addresses, or ""."""
    for each in addresses:
        is_path = isinstance(each, str) and not each.startswith(UNIX) and bool(os.path.dirname(each) or ":" not in each)
        if isinstance(each, os.PathLike) or (is_path and os.path.isdir(str(each))):
            if len(addresses) > 1:
                raise ConfigError(f"The directory {str(each)!r} cannot be combined with other addresses.")
            return str(Path(each if isinstance(each, os.PathLike) else str(each)).absolute())
    return ""


def _checked(address: object) -> str:
    if type(address) is not str:
        raise ConfigError(f'An address must be "host:port" or "unix:path", not of type {type(address).__name__}.')
    return address


def target_of(address: str, config: ConnectConfig) -> str:
    """Return the gRPC target of an address. Raises ConfigError or InsecureAddress."""
    if address.startswith(UNIX):
        if len(address) == len(UNIX) or "\0" in address:
            raise ConfigError(f"The address {address!r} names no socket; write unix:path.")
        check_unix_address("The address", address)
        return UNIX + quote(os.fsencode(address.removeprefix(UNIX)))  # gRPC parses a URI
    host, port = split_address("The address", address)
    if not port or not HOST_CHARACTERS.issuperset(host):
        raise ConfigError(f"The address {address!r} cannot be dialled.")
    check_address("The address", address, config.anywhere)
    if config.token and not config.tls_cert and not is_loopback(host):
        raise InsecureAddress(
            f"The address {address!r} is not a loopback address, and a token is never sent there without TLS.",
            hint="Set tls_ca, tls_cert and tls_key.",
        )
    return f"dns:///[{host}]:{port}" if ":" in host else f"dns:///{host}:{port}"


class Nodes:
    """The list of nodes and the index of the current one. Thread-safe."""

    def __init__(self, addresses: Addresses, config: ConnectConfig, rng: random.Random) -> None:
        """Raises ConfigError or InsecureAddress."""
        listed = list(addresses) if isinstance(addresses, Iterable) and not isinstance(addresses, str) else [addresses]
        self.directory = _directory_in(listed)  # of the one node on this machine; empty if the nodes have addresses
        if self.directory:
            self.all = [Node(self.directory, config, is_directory=True)]
        else:
            self.all = [Node(address, config) for address in dict.fromkeys(map(_checked, listed))]
        if not self.all:
            raise ConfigError("There is no address to connect to.")
        if config.shuffle:
            rng.shuffle(self.all)
        self._lock = threading.Lock()
        self._index = 0

    @property
    def current(self) -> Node:
        """The node that calls go to."""
        return self.all[self._index]

    def fail_over(self, node: Node) -> bool:
        """Fail over from `node` to the next one, unless another thread already has. Return whether this call did."""
        with self._lock:
            if self.current is not node or len(self.all) == 1:
                return False
            self._index = (self._index + 1) % len(self.all)
            return True

    def troubles(self) -> str:
        """Describe the last failure of each node."""
        return "; ".join(f"{node}: {node.trouble}" for node in self.all if node.trouble)
