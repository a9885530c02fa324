"""Keeps the users of one machine apart on loopback, which all of them can reach.

Without a token or a certificate, the only proof is the system's word on who has the other end of a connection.  A
process trusts its own user, and root, who can read its files anyway.  Where the system names nobody, it refuses.

An answer holds for one connection.  It is never kept by address, since another user can take over a closed port.
"""

from __future__ import annotations

from ipaddress import ip_address

from crdtsync.config import Config, is_loopback, split_address
from crdtsync.support.portable import socket_owners
from crdtsync.support.portable.socket_owners import ROOT, Address, Socket, own_user

EVERY_INTERFACE = ("0.0.0.0", "::")
TRUST_PORT = "If that is the right node, use TLS on both sides, or trust the port with insecure=True or --insecure."


def way_in(config: Config, use_of_token: str) -> str:
    """Return the advice for a client that a node with these settings has refused."""
    if config.is_edge:
        return "Run it as the node's user. An edge node has no access control, so it takes no tokens."
    with_token = f"have that user run `crdtsync access enable` and give you a token, {use_of_token}"
    return f"Run it as the node's user. Or {with_token}."


def loopback_address(address: str) -> Address | None:
    """Return the parts of "host:port", or None if it is beyond loopback."""
    host, port = split_address("The address", address)
    return (host, port) if is_loopback(host) else None


def distrust_caller(caller: Address, listener: Address) -> str:
    """Return why an accepted connection is not known to come from a trusted user, or ""."""
    try:
        user = socket_owners.user_of(caller, listener)
    except OSError as error:
        return f"This port is for the node's own user, and the system cannot say who calls: {error.strerror}."
    if user in (own_user(), ROOT):
        return ""
    return f"This port is for the node's own user, and the caller is {user or 'not known to be that user'}."


def _may_get_our_data(found: Socket) -> bool:
    """A connection of a port's former user can outlast that use, and then concerns only the user at its other end."""
    if not found.remote[1] or found.user in (own_user(), ROOT):
        return True
    return socket_owners.user_of(found.remote, found.local) == own_user()


def distrust_listener(address: str) -> str:
    """Return why a loopback address is not known to lead to a trusted user, or "".  Any other address gives "".

    gRPC does not show its socket, so this looks at all that the address has.  Once a connection has been answered, its
    other end is among them, even if the listener has closed.
    """
    if (parts := loopback_address(address)) is None:
        return ""
    host, port = parts
    try:
        found = list(filter(_may_get_our_data, socket_owners.sockets_at(port)))
    except OSError as error:
        return f"The system cannot say who listens at {address}: {error.strerror}."
    wildcards = {each.user for each in found if each.local[0] in EVERY_INTERFACE}
    if host == "localhost":  # which may resolve to any loopback address
        users = {each.user for each in found if is_loopback(each.local[0])} | wildcards
    else:
        users = {each.user for each in found if each.local[0] == str(ip_address(host))} or wildcards
    if others := users - {own_user(), ROOT}:
        return f"{address} belongs to {min(others)}, and this process runs as {own_user()}."
    return "" if users else f"No process of {own_user()} listens at {address}."
