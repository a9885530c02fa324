"""Resolves the host names of peers, so that the engine learns all their addresses and notices when they change."""

from __future__ import annotations

import asyncio
import ipaddress
import socket

from crdtsync.config import split_address
from crdtsync.support.threads import run_in_thread

ADDRESSES_PER_NAME = 256


def is_name(address: str) -> bool:
    """Return whether the host of "host:port" is a DNS name. "localhost" is not: it is one machine, and never moves."""
    host = split_address("The address", address)[0]
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return host != "localhost"
    return False


def lookup(address: str) -> tuple[str, ...]:
    """Return "ip:port" for each address of a name, in the system's order of preference. Blocks. Raises OSError."""
    host, port = split_address("The address", address)
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except UnicodeError as error:  # an empty or overlong label
        raise OSError("it is not a valid host name") from error
    hosts = dict.fromkeys(str(entry[4][0]) for entry in found)
    return tuple(f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}" for ip in hosts)[:ADDRESSES_PER_NAME]


def grpc_target(addresses: tuple[str, ...]) -> str:
    """Return a gRPC target that tries these addresses in order, without another lookup."""
    escaped = [address.replace("%", "%25") for address in addresses]
    if not any(address.startswith("[") for address in addresses):
        return "ipv4:" + ",".join(addresses)
    return "ipv6:" + ",".join(a if a.startswith("[") else "[::ffff:{}]:{}".format(*a.split(":")) for a in escaped)


class Resolver:
    """Runs lookups off the event loop, at most one per name, so that a hanging DNS server ties up few threads."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._running: dict[str, asyncio.Future[tuple[tuple[str, ...], str]]] = {}

    async def resolve(self, address: str) -> tuple[tuple[str, ...], str]:
        """Return (the addresses of a name, "") or ((), the reason why there are none)."""
        try:
            if address not in self._running:
                self._running[address] = run_in_thread(_outcome, address)
                self._running[address].add_done_callback(lambda _: self._running.pop(address))
            async with asyncio.timeout(self._timeout):
                return await asyncio.shield(self._running[address])
        except (TimeoutError, RuntimeError):  # RuntimeError: no thread can be started while the process exits
            return (), f"DNS resolution failed: no answer within {self._timeout:g} s"


def _outcome(address: str) -> tuple[tuple[str, ...], str]:
    try:
        return lookup(address), ""
    except OSError as error:
        return (), f"DNS resolution failed: {error.strerror or error}"
