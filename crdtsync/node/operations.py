"""Runs operations inside a store transaction, applying expiry, the field type guard and escrow accounting."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from crdtsync.datatypes import bounded, conditions, expiry, ledger, lwwregister
from crdtsync.datatypes.field_guard import FieldGuard
from crdtsync.datatypes.removal import DELETE_STEP
from crdtsync.errors import CrdtsyncError, InvalidValue
from crdtsync.handles.base import Operation
from crdtsync.handles.records import FAST
from crdtsync.kernels import VerbRunner
from crdtsync.replication.peers import MEMBER
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Txn, Verb

if TYPE_CHECKING:
    from crdtsync.node.escrow import Escrow
    from crdtsync.node.replica import Replica
    from crdtsync.storage.idempotency_table import WriteOutcome
    from crdtsync.storage.txn import Txn as StoreTxn

PAGE_FROM = 3  # operations from which a batch may be written as a page; a value and its deadline never are one
CONDITIONAL = frozenset((conditions.UNCHANGED.name, lwwregister.COMPARE_AND_SET.name))


class OperationRunner(VerbRunner):
    """Runs the operations of the bucket `name`."""

    __slots__ = ("_escrow", "_guard", "_local", "_store", "name")

    def __init__(self, local: Replica, escrow: Escrow, name: str) -> None:
        self._local, self._store, self._escrow, self.name = local, local.store, escrow, name
        self._guard = FieldGuard()
        super().__init__(
            expiry.RULES, self._guard.check, FAST.expanded, local.batch_bytes_max, at_node=conditions.at_node,
            post=ledger.POST, conditional=CONDITIONAL, bounded_code=bounded.CODE,
        )  # fmt: skip

    def run(self, verb: Verb, place: Place, argument: Any, txn: Txn) -> None:
        """Run one operation in `txn`."""
        try:
            self.check_state()
            self._run(txn, verb, place, argument)
        except CrdtsyncError as error:
            raise self._local.refused(error) from None

    def run_alone(self, verb: Verb, place: Place, argument: Any, txn: StoreTxn) -> None:
        """Run the only operation of `txn`."""
        self.run(verb, place, argument, txn)
        if self._local.validators.is_active:
            self.validate(txn)

    def validate(self, txn: StoreTxn, operations: list[Operation] | None = None) -> None:
        """Raise if a hub on this node refuses what a program has written to its records. Without a hub, note it."""
        try:
            self._local.validators.check(self.name, txn, operations or [])
        except CrdtsyncError as error:
            raise self._local.refused(error) from None

    def run_all(
        self, operations: list[Operation], before_commit: Callable[[StoreTxn], None] | None, txn: StoreTxn
    ) -> WriteOutcome:
        """Run all operations of `txn`, whose result becomes that of the last."""
        try:
            self.check_state()
            self._is_conditional = False
            # No note can follow a page.
            is_page = len(operations) >= PAGE_FROM and not self._local.validators.would_note(self.name, operations)
            first = txn.run_page(operations) if is_page else 0
            txn.result = self._run_each(txn, operations, first)
        except CrdtsyncError as error:
            raise self._local.refused(error) from None
        # A record that is deleted in steps is incomplete between them.
        if self._local.validators.is_active and txn.keys and operations[0][0] is not DELETE_STEP:
            self.validate(txn, operations)
        if self._is_conditional:
            named = {values.load(argument) for verb, _, argument in operations if verb.run is conditions.at_node}
            self._local.locks.overtake(self.name, txn.keys, named)
        if before_commit is not None:
            before_commit(txn)
        outcome: WriteOutcome = self._store.writes.outcome_of(txn)
        return outcome

    def _post_movements(self, txn: StoreTxn, operations: list[Operation], first: int) -> int:
        """Run consecutive posts to ledgers, reading their rows in bulk. Return the index of the last."""
        posts = []
        for number in range(first, len(operations)):
            verb, place, arguments = operations[number]
            if verb is not ledger.POST or txn.is_timed(place.name):
                break
            posts.append((place, ledger.movement_to_post(place, arguments)))
        txn.preload([movement[0] for _, movement in posts])
        checked = None
        for place, movement in posts:
            if place.levels and place.prefix != checked:
                self._guard.check(txn, place)
            checked = place.prefix
            ledger.put_movement(txn, place, *movement)
        return first + len(posts) - 1

    def _run_with_escrow(self, txn: Txn, verb: Verb, place: Place, argument: Any, has_deadline: bool) -> Any:
        """Run an operation on a bounded counter, which depends on what the other members have."""
        run = partial(expiry.run, verb) if has_deadline else verb.run
        with self._escrow.operation(self.name, verb, place, argument):
            return run(txn, place, argument)

    def _check(self, condition: Verb, key: str, payload: bytes) -> None:
        """Raise Conflict unless a condition holds."""
        locks, argument = self._local.locks, values.load(payload)
        if not isinstance(argument, str):
            raise InvalidValue(f"The argument of {condition.name} must be text.", hint="See docs/guide/types.md.")
        if condition is conditions.UNCHANGED:
            self._local.watches.check(self.name, key, argument)
        elif condition is conditions.UNLOCKED:
            locks.admit((self.name, key), argument)
        else:
            locks.check((self.name, key), argument)
        if condition is conditions.UNLOCK:
            locks.release((self.name, key), argument)

    def check_state(self) -> None:
        """Raise if the node's membership state or its placement forbids writes. Needs the store lock."""
        engine, holdings = self._local.engine, self._local.holdings
        if engine is not None and engine.ctx.state != MEMBER:
            self._local.check_state(engine.ctx.state)
        if holdings.checked:
            holdings.check_write(self.name)
