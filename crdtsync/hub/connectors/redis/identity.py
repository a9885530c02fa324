"""Tells which cache answers.

Redis has no id that outlasts a restart.  The hub leaves no mark either: applications count and list the keys of a
cache, and would find it.  So a server is known by its address.  At a new one, INFO shows whether it is the same process
or a replica that was promoted.
"""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import parse_qs, urlsplit

from crdtsync.hub.connectors.redis import cache
from crdtsync.hub.connectors.redis.client import Client, refused
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.spec import Flow

DEFAULT_PORT = 6379
INFO_IDS = ("run_id", "master_replid", "master_replid2")
SCAN_STEPS_MAX = 10  # for each flow.  A server with more keys than these steps cover does not count as empty


def identity(client: Client, flows: Sequence[Flow]) -> Identity:
    server, database = _server_and_database(client.settings.url)
    info = client.info("server") | client.info("replication")
    # Another database of the same server is another cache.  An id that is not set consists of zeros.
    ids = {name: f"{info[name]}/{database}" for name in INFO_IDS if info.get(name, "").strip("0")}
    return Identity(
        {},
        f"{server}, database {database}",
        is_empty=all(_is_empty(client, flow) for flow in flows),
        instance=ids.get("run_id", ""),
        history=ids.get("master_replid", "") if info.get("role") == "master" else "",
        predecessors=[ids["master_replid2"]] if "master_replid2" in ids else [],
    )


def _server_and_database(url: str) -> tuple[str, str]:
    """The same for all spellings of a URL, with or without TLS."""
    parts = urlsplit(url)
    in_query = parse_qs(parts.query).get("db", [""])[0]
    if parts.scheme == "unix":
        return parts.path, in_query or "0"
    return f"{parts.hostname}:{parts.port or DEFAULT_PORT}", in_query or parts.path.strip("/") or "0"


def _is_empty(client: Client, flow: Flow) -> bool:
    """False if the user may not look."""
    if flow.options.mode == "stream":
        return client.attempt(("XLEN", flow.resource)) == [0]
    cursor = 0
    for _ in range(SCAN_STEPS_MAX):
        (reply,) = client.attempt(cache.scan_step(flow, cursor))
        if refused(reply) or reply[1]:
            return False
        if not (cursor := int(reply[0])):
            return True
    return False
