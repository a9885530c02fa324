"""Idempotent writes: a write with a request id is applied once, and every retry gets the first result."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from crdtsync.errors import BatchMisuse
from crdtsync.rows import values
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.core import Core
from crdtsync.storage.idempotency_table import Request, WriteOutcome
from crdtsync.storage.identity import Identity
from crdtsync.storage.txn import Txn
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.record_types import payload
from crdtsync.storage.writes import LocalWrites


def reused(bucket: str, id: str) -> BatchMisuse:
    """Return the error for an id that comes with other operations than the first time."""
    return BatchMisuse(
        f"Request id {id!r} of bucket {bucket!r} was already used for other operations.",
        hint="A retry must repeat the same operations in the same order. Give a new write a new id.",
    )


def _forgotten(id: str) -> BatchMisuse:
    return BatchMisuse(
        f"The retry of request {id!r} comes too late: the node no longer knows whether it has applied that write.",
        changed="The retry has changed nothing.",
        hint="Read the data to find out. For late retries, give a batch a request_id of your own.",
    )


class IdempotentWrites:
    """Runs transactions that carry a request id. `Core.requests` holds the ids and their results."""

    def __init__(self, core: Core, catalog: Catalog, identity: Identity, writes: LocalWrites) -> None:
        self._core, self._catalog, self._identity, self._writes = core, catalog, identity, writes

    def transact_once(
        self, name: str, request: Request, ops: Callable[[Txn], object], wait: bool = True
    ) -> WriteOutcome:
        """Like `LocalWrites.transact`, but return the stored result if the bucket has already seen this request.

        The id is part of the write's WAL record, so a crash keeps both or neither. A write that changes nothing gets a
        record for the id alone, and one that raises stores no id. Raises BatchMisuse if the id was used for different
        operations or may have been forgotten, and what `transact` raises.
        """
        core = self._core
        core.wal.check_usable()
        if wait:
            core.check_not_reentrant()
        with core.lock:
            answer = self._stored(name, request)
            if answer is None and core.writer.dirty >= core.writer.dirty_max:
                self._writes.throttle()
                answer = self._stored(name, request)  # throttling releases the lock
            if answer is None:
                answer = self._run(name, request, ops)._replace(first=0)  # like a repeat, which does not know it
            record = core.wal.last_record
        if wait and core.config.durability == "each":
            core.wal.wait_durable(record)
        return answer

    def _stored(self, name: str, request: Request) -> WriteOutcome | None:
        core = self._core
        entry = core.requests.find(name, request.id, core.now_ms())
        if entry is None and not core.requests.may_have_forgotten(request.id):
            return None
        if entry is None or entry.digest != request.digest:
            with core.errors:
                raise _forgotten(request.id) if entry is None else reused(name, request.id)
        core.counters["requests_repeated"] += 1
        return WriteOutcome(entry.actor, entry.seq, True, values.load(entry.result) if entry.result else None)

    def _run(self, name: str, request: Request, ops: Callable[[Txn], object]) -> WriteOutcome:
        core = self._core
        bucket = core.named.get(name)
        new_bucket = bucket is None
        if bucket is None:
            with core.errors:
                bucket = self._catalog.new(name)
        txn = Txn(bucket, self._identity.next_writer(), core.hybrid, core.node, core.config.is_edge)
        ops(txn)
        txn.check()
        result = b"" if txn.result is None else values.encode(txn.result)
        entry = core.requests.note(request, name, core.now_ms(), result)
        if txn.keys:
            if txn.first == 1:
                self._writes.check_actors(bucket)
            self._writes.commit(bucket, txn, new_bucket, entry)
        else:
            self._log_id_only(entry)
        return WriteOutcome.of(txn)

    def _log_id_only(self, entry: list[Any]) -> None:
        core = self._core

        def apply() -> None:
            core.dirty += core.requests.add(entry, 0, 0)

        with core.errors:
            core.wal.record(payload(record_types.ANSWER, entry, 0, 0, 0, []), apply)
