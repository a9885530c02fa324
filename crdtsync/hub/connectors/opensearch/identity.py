"""Tells which cluster answers, and keeps the hubs' marks in one document of the hidden index of tombstones."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any

from opensearchpy import ConflictError, NotFoundError, TransportError

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.httpclient import without_secrets
from crdtsync.hub.connectors.opensearch.server import Server
from crdtsync.hub.connectors.opensearch.writer import Tombstones
from crdtsync.hub.kit.identities import Identity, Mark

DOCUMENT = "marks"  # its id; that of a tombstone is a hash
MARKS_MAX = 100  # those that were left longest ago are dropped
ATTEMPTS = 5  # of a mark, while other hubs leave theirs
DENIED = (400, 403, 404, 405, 410)  # by a role, a proxy, or a serverless offering
UNFORMED = "_na_"  # in place of the uuid, until the nodes have formed their cluster
TRUST_SECONDS = 1.0  # shorter than any server needs to start


class Cluster:
    """Its methods raise the client's exceptions, but none for a missing permission."""

    def __init__(self, server: Server, tombstones: Tombstones) -> None:
        self._server, self._tombstones = server, tombstones
        self._uuid, self._seen_at = "", 0.0

    def identity(self, indexes: Sequence[str]) -> Identity:
        uuid = self._read_uuid()
        if not self._uuid:
            self._uuid, self._seen_at = uuid, time.monotonic()
        address = without_secrets(self._server.settings.url).rstrip("/")
        marks = _marks(self._marks_document())
        return Identity({"cluster": uuid} if uuid else {}, address, marks, all(map(self._is_empty, indexes)))

    def require_same(self) -> None:
        """Raises Unavailable if another cluster answers than `identity` has seen.

        The client connects again without a word, so otherwise the hub would not ask who has taken the address over.
        """
        if not self._uuid or time.monotonic() < self._seen_at + TRUST_SECONDS:
            return
        if self._read_uuid() not in (self._uuid, ""):
            raise Unavailable(f"Another cluster answers at {without_secrets(self._server.settings.url)} than before.")
        self._seen_at = time.monotonic()

    def leave_mark(self, mark: Mark) -> bool:
        try:
            self._tombstones.create_index()
            for _ in range(ATTEMPTS):
                if self._replace(mark):
                    return True
        except TransportError as error:
            if error.status_code not in (*DENIED, 429):  # a full disk blocks indexes with 429
                raise
        return False

    def _replace(self, mark: Mark) -> bool:
        """False if another hub has changed the document meanwhile."""
        found = self._marks_document()
        others = [each for each in _marks(found) if (each.hub, each.system) != (mark.hub, mark.system)]
        texts = [f"{each.hub}/{each.counter}/{each.system}" for each in [*others, mark][-MARKS_MAX:]]
        unchanged = {"op_type": "create"}
        if "_seq_no" in found:
            unchanged = {"if_seq_no": found["_seq_no"], "if_primary_term": found["_primary_term"]}
        try:
            self._server.client.index(index=self._tombstones.index, id=DOCUMENT, body={"marks": texts}, **unchanged)
        except ConflictError:
            return False
        return True

    def _marks_document(self) -> dict[str, Any]:
        try:
            found: dict[str, Any] = self._server.client.get(index=self._tombstones.index, id=DOCUMENT)
        except TransportError as error:
            if error.status_code not in DENIED:
                raise
            return {}
        return found

    def _read_uuid(self) -> str:
        """Empty if the server does not tell."""
        try:
            uuid = str(self._server.client.info().get("cluster_uuid", ""))
        except TransportError as error:
            if error.status_code not in DENIED:
                raise
            return ""
        if uuid == UNFORMED:
            raise self._server.failure("its cluster has not formed yet", "Check the health of the cluster.")
        return uuid

    def _is_empty(self, index: str) -> bool:
        """False if the server does not tell."""
        try:
            return bool(self._server.client.count(index=index, terminate_after=1).get("count") == 0)
        except NotFoundError:
            return True
        except TransportError as error:
            if error.status_code not in DENIED:
                raise
            return False


def _marks(document: dict[str, Any]) -> list[Mark]:
    """They are stored as texts, so that the index gets one field for all of them."""
    parts = (text.split("/", 2) for text in document.get("_source", {}).get("marks", ()))
    return [Mark(hub, system, int(counter)) for hub, counter, system in parts]
