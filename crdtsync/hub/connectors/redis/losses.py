"""Tells when a cache may have lost its keys, without storing anything in it.

INFO shows a restart, a failover and every flush.  Many servers deny it, so the hub also notes a few of the flow's keys
as witnesses.  If most of them are gone and the hub has not deleted them, something else has.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence

from crdtsync.hub.connector import Notes, Write
from crdtsync.hub.connectors.redis import cache
from crdtsync.hub.connectors.redis.client import Client, pairs, refused
from crdtsync.hub.spec import Flow

WITNESSES = 16
EMPTYING_COMMANDS = ("flushall", "flushdb", "swapdb")

_noting = threading.Lock()  # the writer and the verifier have threads of their own


def server_epoch(client: Client) -> str:
    """As much of it as the server shows."""
    statistics = client.info("commandstats")
    calls = [statistics.get(f"cmdstat_{name}", "").partition(",")[0] for name in EMPTYING_COMMANDS]
    return ":".join([client.info("server").get("run_id", ""), *calls])


def may_evict(client: Client) -> bool:
    """Whether the server may evict keys that have no expiry.  False if it does not tell."""
    memory = client.info("memory")
    policy, limit = memory.get("maxmemory_policy"), memory.get("maxmemory")
    if policy is None:
        (reply,) = client.attempt(("CONFIG", "GET", "maxmemory*"))
        settings = {} if refused(reply) else {name: value.decode() for name, value in pairs(reply).items()}
        policy, limit = settings.get("maxmemory-policy", ""), settings.get("maxmemory")
    return policy.startswith("allkeys") and limit != "0"


class Witnesses:
    """Keeps the witnesses of one flow.  Its note has the number of losses so far, and the names of the witnesses."""

    def __init__(self, client: Client, flow: Flow, notes: Notes) -> None:
        self._client, self._flow, self._notes, self._note = client, flow, notes, f"witnesses/{flow.name}"
        self._cursor = 0

    def _noted(self) -> tuple[int, list[bytes]]:
        losses, names = self._notes.get(self._note) or (0, [])
        return losses, names

    def losses(self) -> int:
        """Look at the witnesses, and replace those that are gone."""
        _, asked = self._noted()
        replies = self._client.call(*[("EXISTS", name) for name in asked])
        absent = {name for name, exists in zip(asked, replies, strict=True) if not exists}
        candidates: list[bytes] = []
        if len(asked) - len(absent) < WITNESSES:
            self._cursor, candidates = cache.names_after(self._client, self._flow, self._cursor)
        with _noting:
            noted = losses, names = self._noted()  # without those that the writer has released meanwhile
            left = [name for name in names if name not in absent]
            losses += 2 * len(left) < len(names)
            names = list(dict.fromkeys([*left, *candidates]))[:WITNESSES]
            if (losses, names) != noted:
                self._notes.put(self._note, [losses, names])
        return losses

    def release(self, deletions: Sequence[Write]) -> None:
        """Call it before the hub deletes keys."""
        deleted = {name.encode() for name in cache.names_of(self._flow, deletions)}
        with _noting:
            losses, names = self._noted()
            if not deleted.isdisjoint(names):
                self._notes.put(self._note, [losses, [name for name in names if name not in deleted]])
