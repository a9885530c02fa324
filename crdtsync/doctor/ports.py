"""Checks the addresses that a node would listen on, and those that it would join through."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterator

from crdtsync.config import Config, is_loopback, is_socket, is_wildcard, split_address
from crdtsync.daemon.settings.sources import Effective
from crdtsync.doctor.findings import ERROR, OK, WARNING, Finding, from_error
from crdtsync.errors import ConfigError
from crdtsync.security.diagnosis import diagnose
from crdtsync.security.identity import ANY_NODE
from crdtsync.security.keypair import Material
from crdtsync.service.listener import socket_path
from crdtsync.support.portable.sockets import ignore_closed_connections
from crdtsync.transport.probe import serves_clients

LISTENERS = ("listen", "serve", "admin", "http", "metrics", "redis")
BIND_FIXES = {
    errno.EADDRINUSE: "Stop the process that listens there (`ss -ltnp` names it), or choose another port.",
    errno.EADDRNOTAVAIL: "Use an address of this machine, or 0.0.0.0.",
    errno.EACCES: "Choose a port above 1023.",
}
UNREACHABLE_FIX = "Check that the node is running, that the name and port are right, and that no firewall blocks them."


def check_listeners(settings: Effective, admin: str) -> Iterator[Finding]:
    """Yield whether a stopped node could bind its addresses. `admin` replaces an empty admin setting."""
    taken: dict[tuple[str, int], str] = {}
    for setting in LISTENERS:
        address = settings.values[setting] or (admin if setting == "admin" else "")
        if not address or (setting == "listen" and settings.config.is_edge):
            continue
        if is_socket(setting, address):
            try:
                socket_path(setting, address)
            except ConfigError as error:
                yield from_error("port", error, "Use a shorter path.")
            continue
        host, port = split_address(setting, address)
        for (other_host, other_port), other in taken.items():
            if port and port == other_port and (host == other_host or is_wildcard(host) or is_wildcard(other_host)):
                yield Finding(ERROR, "port", f"{other} and {setting} both use port {port}.", "Give each its own port.")
        taken[host, port] = setting
        yield _bind(setting, address)


def _bind(setting: str, address: str) -> Finding:
    """Bind an address without listening on it, so that nobody connects and a node that starts now is not disturbed."""
    try:
        found = socket.getaddrinfo(*split_address(setting, address), type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        family, kind, _, _, sockaddr = min(found, key=lambda entry: entry[0] != socket.AF_INET)
        with socket.socket(family, kind) as probe:
            ignore_closed_connections(probe)
            probe.bind(sockaddr)
    except (OSError, UnicodeError) as error:
        fix = BIND_FIXES.get(getattr(error, "errno", 0), "Use a host name or IP address of this machine.")
        return Finding(
            ERROR, "port", f"{setting}: cannot listen on {address}: {getattr(error, 'strerror', error)}.", fix
        )
    return Finding(OK, "port", f"{setting}: {address} is free.")


def check_seeds(config: Config, material: Material | None, needed: bool) -> Iterator[Finding]:
    """Yield what answers at each `join` address. If one is `needed` to start, it is an error that none answers."""
    own = "" if config.is_edge else config.advertise or config.listen
    seeds = [address for address in config.join if not own or address not in (own, config.listen)]
    remote = [address for address in seeds if not is_loopback(split_address("join", address)[0])]
    if remote and own and is_loopback(split_address("listen", own)[0]):
        message = f"This node tells its peers to dial {own}, which {remote[0]} cannot reach from another machine."
        yield Finding(WARNING, "join", message, "Set listen, or advertise, to an address that the members can dial.")
    findings = [_seed(address, config, material) for address in seeds]
    stuck = needed and not any(finding.level == OK for finding in findings)
    yield from (finding._replace(level=ERROR) if stuck else finding for finding in findings)


def _seed(address: str, config: Config, material: Material | None) -> Finding:
    try:
        diagnosis = diagnose(address, material, ANY_NODE, config.connect_proxy, config.connect_timeout)
        clients = serves_clients(address, config, material) if diagnosis.code == "fine" else None
    except (ConfigError, UnicodeError):
        return Finding(ERROR, "join", f"{address} is not a valid address.", "Write it as host:port.")
    if diagnosis.code == "unreachable":
        return Finding(WARNING, "join", diagnosis.text, UNREACHABLE_FIX)
    if diagnosis.code != "fine":
        return Finding(ERROR, "join", diagnosis.text, diagnosis.hint or "Check the port, and the peer's log.")
    if clients is None:
        return Finding(WARNING, "join", f"{address} accepts connections but does not answer.", "Check the peer's log.")
    if clients:
        message = f"{address} is a node's port for clients (serve or admin), not its port for peers."
        return Finding(ERROR, "join", message, "Use that node's listen address, by default port 7400.")
    return Finding(OK, "join", f"{address} accepts connections like a node's port for peers.")


def explain_peer_port(address: str, config: Config, material: Material | None) -> Finding | None:
    """Return a finding if a client could not use an address because it lacks the Data service."""
    if address.startswith("unix:") or serves_clients(address, config, material) is not False:
        return None
    message = f"{address} does not serve clients: it is probably a node's port for peers (listen)."
    return Finding(ERROR, "node", message, "Use the node's directory, its admin address, or its serve address.")
