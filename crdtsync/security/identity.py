"""The identity in a certificate: a role and a name, encoded as a URI subject alternative name (SAN).

    crdtsync://node/NAME      a node: may replicate and serve, and has an operator's access to other nodes
    crdtsync://client/NAME    a client: may use the Data service only
    crdtsync://operator/NAME  an operator: a client that may also use the Admin service
    crdtsync://edge/ROLE/NAME an edge node: may replicate the buckets that servers grant to ROLE, and nothing else

Versions without edge nodes find no identity in the last form, so they reject such a certificate on every port.

NAME is percent-encoded UTF-8. gRPC exposes this URI to the server. It exposes nothing to the client, but verifies a DNS
name that the client chooses. A node's certificate therefore also has two DNS names: `node.crdtsync`, which every node
has, and a subdomain unique to that node (see `server_name`).
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import quote, unquote

import msgspec

from crdtsync.config import EDGE_ROLE
from crdtsync.errors import BadIdentity, RefusedRole
from crdtsync.membership.workers import parent_of

NODE, CLIENT, OPERATOR, EDGE = "node", "client", "operator", "edge"
ROLES = (NODE, CLIENT, OPERATOR)  # the roles that may use the Data service
ADMINISTRATORS = (OPERATOR, NODE)  # the roles that may use the Admin service
SCHEME = "crdtsync://"
INVITATION = SCHEME + "invitation/"  # + SITE/ID. It is no identity; see `invitations`
SITE = "urn:crdtsync:site"  # a second URI of an invited site's node, which may only replicate
ANY_NODE = "node.crdtsync"  # in the certificate of every node
NAME_BYTES = 64  # maximum UTF-8 length of a name, the same as for node names
_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?")  # a DNS label; its length limit is checked separately
_HASHED = "x--"  # prefix of the label for a name that is not a valid label


class Identity(msgspec.Struct, frozen=True):
    """A role and a name within it. `edge_role` selects the buckets of an edge node, and is empty for other roles."""

    role: str
    name: str
    edge_role: str = ""

    @property
    def uri(self) -> str:
        """The URI SAN that encodes this identity."""
        role = f"{self.role}/{self.edge_role}" if self.edge_role else self.role
        return f"{SCHEME}{role}/{quote(self.name, safe='')}"

    def __str__(self) -> str:
        if self.edge_role:
            return f"edge node {self.name!r} with the role {self.edge_role!r}"
        return f"{self.role} {self.name!r}"


def parse_uri(uri: str) -> Identity | None:
    """Return the identity in a URI, or None if it is not a crdtsync URI in canonical form."""
    role, slash, encoded = uri.removeprefix(SCHEME).partition("/")
    edge_role = ""
    if role == EDGE:
        edge_role, slash, encoded = encoded.partition("/")
    if not uri.startswith(SCHEME) or not slash or not (role in ROLES or EDGE_ROLE.match(edge_role)):
        return None
    try:
        name = unquote(encoded, errors="strict")
        identity = Identity(role, name, edge_role)
        canonical = identity.uri
    except UnicodeError:
        return None
    if edge_role and "*" in name:  # as "{name}" in a pattern of its role, it would match the buckets of other nodes
        return None
    return identity if canonical == uri and 1 <= len(name.encode()) <= NAME_BYTES and "\0" not in name else None


def identity_of(uris: Iterable[str]) -> Identity:
    """Return the identity among a certificate's URIs. Raises BadIdentity unless there is exactly one."""
    ours = [uri for uri in uris if uri.startswith(SCHEME)]
    found = [identity for identity in map(parse_uri, ours) if identity is not None]
    if len(ours) != 1 or len(found) != 1:
        shown = f"these: {', '.join(map(repr, ours[:4]))}" if ours else "none"
        wanted = f"one URI {', '.join(f'{SCHEME}{role}/NAME' for role in ROLES)} or {SCHEME}{EDGE}/ROLE/NAME"
        raise BadIdentity(f"A certificate must have {wanted}; it has {shown}.")
    return found[0]


def identity_in(certificate: Mapping[str, Any]) -> Identity:
    """Like `identity_of`, for a verified certificate as the `ssl` module returns it."""
    return identity_of(name for kind, name in certificate.get("subjectAltName", ()) if kind == "URI")


def client_in(certificate: Mapping[str, Any]) -> Identity:
    """Like `identity_in`, on a port for clients. Raises RefusedRole for an invited site."""
    identity = identity_in(certificate)
    if ("URI", SITE) in certificate["subjectAltName"]:
        raise only_for_replication(identity)
    return identity


def only_for_replication(identity: Identity) -> RefusedRole:
    text = f"The certificate of {identity} is valid only for replication."
    return RefusedRole(text, hint="Use a certificate from `crdtsync tls client NAME`.")


def server_name(node: str) -> str:
    """Return the DNS name that only this node's certificate has.

    A node name that is a lower-case DNS label is used as is. Any other is replaced by its SHA-256, because DNS names
    are case-insensitive and labels have at most 63 characters. A worker has its parent's certificate.
    """
    node = parent_of(node)
    if _LABEL.fullmatch(node) and len(node) <= 63 and not node.startswith(_HASHED):
        return f"{node}.{ANY_NODE}"
    digest = base64.b32encode(hashlib.sha256(node.encode()).digest()).decode().rstrip("=").lower()
    return f"{_HASHED}{digest}.{ANY_NODE}"
