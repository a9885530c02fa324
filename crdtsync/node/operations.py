"""Runs operations inside a store transaction, applying expiry, the field type guard and escrow accounting."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from crdtsync.datatypes import bounded, conditions, expiry, ledger, lwwregister
from crdtsync.datatypes.field_guard import FieldGuard
from crdtsync.datatypes.removal import DELETE_STEP
from crdtsync.errors import CrdtsyncError, InvalidValue
from crdtsync.handles.base import Operation
from crdtsync.handles.records import FAST
from crdtsync.kernels import VerbRunner
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Txn, Verb

if TYPE_CHECKING:
    from crdtsync.node.escrow import Escrow
    from crdtsync.node.replica import Replica
    from crdtsync.storage.txn import Txn as StoreTxn

PAGE_FROM = 3  # operations from which a batch may be written as a page; a value and its deadline never are one
CONDITIONAL = frozenset((conditions.UNCHANGED.name, lwwregister.COMPARE_AND_SET.name))


class OperationRunner(VerbRunner):
    """Runs the operations of the bucket `name`. `apply` is compiled, and leaves its rare steps to this class."""

    __slots__ = ("_escrow", "_guard")
    _local: Replica

    def __init__(self, local: Replica, escrow: Escrow, name: str) -> None:
        self._escrow, self._guard = escrow, FieldGuard()
        super().__init__(
            local, name, expiry.RULES, self._guard.check, FAST.expanded, at_node=conditions.at_node, post=ledger.POST,
            conditional=CONDITIONAL, bounded_code=bounded.CODE, refusal=CrdtsyncError, page_from=PAGE_FROM,
        )  # fmt: skip

    def run(self, verb: Verb, place: Place, argument: Any, txn: Txn) -> None:
        """Run one operation in `txn`."""
        try:
            self.check_state()
            self._run(txn, verb, place, argument)
        except CrdtsyncError as error:
            raise self._local.refused(error) from None

    def validate(self, txn: StoreTxn, operations: list[Operation] | None = None) -> None:
        """Raise if a hub on this node refuses what a program has written to its records. Without a hub, note it."""
        if operations and operations[0][0] is DELETE_STEP:  # such a record is incomplete between the steps
            return
        try:
            self._local.validators.check(self.name, txn, operations or [])
        except CrdtsyncError as error:
            raise self._local.refused(error) from None

    def _overtake(self, txn: StoreTxn, operations: list[Operation]) -> None:
        """End the locks of others on the keys that a conditional batch has changed."""
        named = {values.load(argument) for verb, _, argument in operations if verb.run is conditions.at_node}
        self._local.locks.overtake(self.name, txn.keys, named)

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
        return self._escrow.operate(self.name, verb, place, argument, partial(run, txn))

    def _check(self, condition: Verb, key: str, payload: bytes) -> None:
        """Raise Conflict unless a condition holds."""
        locks, argument = self._local.locks, values.load(payload)
        if not isinstance(argument, str):
            raise InvalidValue(f"The argument of {condition.name} must be text.", hint="See docs/guide/types.md.")
        if condition is conditions.UNCHANGED:
            self._local.watches.check(self.name, key, argument)
        elif condition is conditions.UNLOCKED:
            locks.admit((self.name, key), argument)
        elif condition is conditions.UNTOUCHED:
            locks.check_untouched((self.name, key), argument)
        else:
            locks.check((self.name, key), argument)
        if condition is conditions.UNLOCK:
            locks.release((self.name, key), argument)
