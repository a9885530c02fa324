"""The local replica of a node: access checks, transactions, batches, idempotent requests and tokens.

Single writes bypass it: they go directly from their bucket or handle to the store.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar, cast

from crdtsync.config import Config
from crdtsync.datatypes.conditions import at_node
from crdtsync.errors import BatchMisuse, CrdtsyncError, MembershipMisuse, StartingOver
from crdtsync.handles.base import Operation
from crdtsync.handles.batches import CURRENT
from crdtsync.handles.records import FAST
from crdtsync.kernels import Places, operations_digest
from crdtsync.node import receipts
from crdtsync.node.escrow import Escrow
from crdtsync.node.holdings import Holdings
from crdtsync.node.locks import Locks
from crdtsync.node.maintenance import Alarm
from crdtsync.node.notifier import ChangeNotifier
from crdtsync.node.operations import OperationRunner
from crdtsync.node.sessions import Sessions
from crdtsync.node.start_gate import StartGate
from crdtsync.node.validators import Validators
from crdtsync.node.watches import Watches
from crdtsync.replication.peers import JOINING, LEAVING, LEFT, MEMBER, STARTING_OVER, SUPERSEDED
from crdtsync.rows import request_ids
from crdtsync.rows.keys import Place, check_bucket
from crdtsync.storage.deadlines import Unexpired
from crdtsync.storage.idempotency_table import Request, WriteOutcome
from crdtsync.support.clock import SYSTEM_CLOCK, Clock
from crdtsync.support.portable.host import boot_mark
from crdtsync.support.portable.processes import notice_fork

if TYPE_CHECKING:
    from crdtsync.replication.engine import Engine
    from crdtsync.storage.bucket import Bucket as Rows
    from crdtsync.storage.store import Store
    from crdtsync.storage.txn import Txn as StoreTxn

log = logging.getLogger("crdtsync.node")
T = TypeVar("T")
PLACES_MAX = 4096  # object places that a node caches


class LocalReplica:
    """The read and write paths that all buckets of a node share. Thread-safe."""

    outcome = WriteOutcome  # for the batches that `fast_exit` applies

    def __init__(self, store: Store, config: Config, clock: Clock = SYSTEM_CLOCK) -> None:
        self.store, self._writer = store, store.core.writer
        self.config = config
        self.clock = clock
        self.batch_bytes_max = config.cluster.batch_bytes_max
        # Clients repeat a generated request id only while `request_scope` stays the same. With peers, a reboot changes
        # it: a power cut can take a write and its id from the log, and a peer then sends the write back without the id.
        boot = boot_mark() if config.listen or config.join else ""
        self.request_scope = store.core.store_id ^ zlib.crc32(boot.encode())
        self.buckets: dict[str, OperationRunner] = {}
        self.places = Places(Place, config.cluster.key_bytes_max, PLACES_MAX)
        self.holdings: Holdings = Holdings(self)
        self.notifier: ChangeNotifier = ChangeNotifier(store)
        self.sessions: Sessions = Sessions(self, self.notifier)
        self.start_gate = StartGate()
        self.locks, self.watches = Locks(store), Watches(store)
        self.validators = Validators(store)
        self.alarm = Alarm()
        self.escrow = Escrow(self, self.alarm)
        self.refusal: Callable[[], CrdtsyncError] | None = None  # makes the error for any access once closed or forked
        self.write_refusal: Callable[[], CrdtsyncError] | None = None  # makes the error for writes; see `refuse_writes`
        self.engine: Engine | None = None  # its state, read under the store lock, decides whether writes are allowed
        store.core.writer.batches = CURRENT
        store.leftovers.may_write = self._may_write
        self.written: Callable[[], None] | None = None  # called after every write; see `on_write`
        self.before_large_batch: Callable[[str, list[Operation]], None] = lambda bucket, operations: None

    def refuse_writes(self, refusal: Callable[[], CrdtsyncError]) -> None:
        """Fail all further writes with the error that `refusal` returns."""
        self.write_refusal, self.store.core.writer.refuses_writes = refusal, True

    def on_write(self, written: Callable[[], None]) -> None:
        """Call `written` after every write."""
        self.written = self.store.core.writer.after_write = self.store.leftovers.on_written = written

    def _may_write(self, bucket: str) -> bool:
        return self.engine is not None and self.engine.ctx.state == MEMBER and self.holdings.writable(bucket)

    def refused(self, error: CrdtsyncError) -> CrdtsyncError:
        """Count and log an error, only once, and return it for the caller to raise."""
        if not error.counted:
            error.counted = True
            self.store.counters[error.counter] += 1
            log.info("refused: %s", error, extra={"error": error.counter})
        return error

    def check(self) -> None:
        """Raise Closed if the node is closed, or Forked in a forked child."""
        if self._writer.is_forked:
            notice_fork()
        if self.refusal is not None:
            raise self.refused(self.refusal())

    def read(self, bucket: str) -> Rows | None:
        """Return the bucket's rows, or None if it has never been written. Needs the store lock.

        While expired rows are waiting to be removed, the result is a view that hides them. Raises BucketNotHeld.
        """
        if self.refusal is not None:
            self.check()
        if self.holdings.checked:
            self.holdings.check_read(bucket)
        rows = self.store.buckets.get(bucket)
        if rows is not None and rows.expiring and rows.deadlines.earliest() <= (now := self.store.core.hybrid.now_us()):
            return cast("Rows", Unexpired(rows, now))
        return rows

    def count_rows(self, bucket: str, place: Place, most: int) -> int:
        """Return how many rows a place has, up to `most`. It is also `most` if they cannot be counted quickly."""
        with self.store.lock:
            if self.refusal is not None or (rows := self.store.core.named.get(bucket)) is None:
                return 0
            found = rows.objects.scan(rows, place.prefix, b"", most)
        return most if found is None else len(found)

    def change(self, bucket: str, run: Callable[[StoreTxn], T], wait: bool = True) -> T:
        """Run one transaction. On return it is committed, and as durable as the `durability` setting requires.

        With `wait`=False, the caller must wait for the disk itself if durability is "each". The store counts its own
        errors; OperationRunner counts those of operations.
        """

        def checked(txn: StoreTxn) -> T:
            if self.holdings.checked:
                self.holdings.check_write(bucket)
            return run(txn)

        self.check_writable()
        result = self.store.writes.transact(bucket, checked, wait)
        if self.written is not None:
            self.written()
        return result

    def check_writable(self) -> None:
        """Raise Closed if the node takes no more writes."""
        if self.write_refusal is not None:
            raise self.refused(self.write_refusal())

    def check_state(self, state: str) -> None:
        """Raise if a node in this state may not write. Needs the store lock, which keeps the state from changing."""
        if state == STARTING_OVER:
            raise StartingOver("The node is doing a full resync.")
        if state == JOINING:
            raise StartingOver("The node is joining a cluster.", hint="Wait until status()['state'] is 'member'.")
        if state in (LEAVING, LEFT):
            raise MembershipMisuse(
                "The node has left the cluster; it takes no more writes.", hint="Open it again with join= to come back."
            )
        if state == SUPERSEDED:
            raise MembershipMisuse(
                f"A newer process runs under the name {self.store.node}, so this one takes no more writes.",
                hint="Write to that process, or to another member.",
            )

    def check_membership(self) -> None:
        """Call `check_state` with the engine's state, for writes that bypass OperationRunner. Needs the store lock."""
        if self.engine is not None:
            try:
                self.check_state(self.engine.ctx.state)
            except CrdtsyncError as error:
                raise self.refused(error) from None

    def runner(self, bucket: str) -> OperationRunner:
        """Return the runner of a bucket's operations. Raises InvalidKey for an invalid bucket name."""
        runner = self.buckets.get(bucket)
        if runner is None:
            try:
                runner = OperationRunner(self, self.escrow, check_bucket(bucket))
            except CrdtsyncError as error:
                raise self.refused(error) from None
            if len(self.buckets) < self.config.buckets_max:  # which bounds this cache
                runner = self.buckets.setdefault(bucket, runner)
        return runner

    def apply_batch(
        self,
        bucket: str,
        operations: list[Operation],
        request_id: str | None = None,
        wait: bool = True,
        *,
        sync: bool = False,
        before_commit: Callable[[StoreTxn], None] | None = None,
    ) -> WriteOutcome:
        """Apply a batch, or one operation that may touch many rows, atomically. `wait` is as in `change`.

        `sync` is left to `wait_durable`. With a request id, repeats of the batch are not applied. `before_commit` gets
        the transaction with all its writes. Raises BatchTooLarge, and BatchMisuse if the id was used with different
        operations.
        """
        runner = self.buckets.get(bucket) or self.runner(bucket)
        answer: WriteOutcome = runner.apply(operations, request_id, wait, before_commit)
        return answer

    def apply_once(
        self, bucket: str, operations: list[Operation], request_id: str, run: Callable[[StoreTxn], object], wait: bool
    ) -> WriteOutcome:
        """Commit the batch that `run` writes, unless its id is known. One that a caller gave may have a receipt."""
        if request_ids.generated(request_id):
            generated = request_id, digest_of(operations)
            first: WriteOutcome = self.store.writes.transact_once(bucket, generated, run, wait)
            return first
        request_id, store = request_ids.unpinned(request_id)
        if store not in (0, self.request_scope):
            text = f"{self.store.node} cannot tell whether this write was applied: {request_ids.ELSEWHERE}."
            raise self.refused(BatchMisuse(text, hint=request_ids.ELSEWHERE_HINT))
        request = Request(request_id, digest_of(operations))
        if not operations or not receipts.is_replicated(self.store, request_id):
            return cast("WriteOutcome", self.store.writes.transact_once(bucket, request, run, wait))
        has_receipt = False

        def run_unless_received(txn: StoreTxn) -> None:
            nonlocal has_receipt
            try:
                self.runner(bucket).check_state()
                has_receipt = receipts.run_once(self.store, bucket, request, run, txn)
            except CrdtsyncError as error:
                raise self.refused(error) from None

        answer: WriteOutcome = self.store.writes.transact_once(bucket, request, run_unless_received, wait)
        self.store.counters["requests_repeated"] += has_receipt
        return answer._replace(repeated=True) if has_receipt else answer

    def token_after(self, bucket: str, answer: WriteOutcome | None) -> str:
        """Return the token of a write: its last event, which implies everything that this replica held before it.

        A write that changed nothing has no event, and gets the token of the bucket's current state.
        """
        if answer is None or not answer.seq:
            return self.sessions.token([bucket])
        return self.sessions.token_of({bucket: {self.store.core.actors.ids[answer.actor]: answer.seq}})

    def wait_durable(self) -> None:
        """Wait until everything written so far is on disk."""
        self.store.wal.wait_durable(self.store.wal.last_record)


def digest_of(operations: list[Operation]) -> bytes:
    """Return a hash of the operations' names, objects and arguments, in order. A retry has new conditions."""
    return operations_digest(FAST.expanded(operations), at_node)
