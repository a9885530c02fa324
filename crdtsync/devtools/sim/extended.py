"""The extended workload: extension types, records, compare-and-set and expiry, with their background jobs.

It uses its own keys and its own random generator, so a plan without it runs exactly as if it did not exist.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import Any, cast

from crdtsync.clocks.tokens import make_token
from crdtsync.datatypes import (
    bounded,
    cursor,
    decimalcounter,
    expiry,
    ledger,
    lwwregister,
    pncounter,
    ranked,
    reservations,
    rights,
    sortedset,
)
from crdtsync.datatypes.registry import BY_NAME, DELETE, TYPES, everything_under
from crdtsync.devtools.sim import models
from crdtsync.devtools.sim.node import SimNode
from crdtsync.devtools.sim.renewals import RenewalAudit, renewal_in
from crdtsync.devtools.sim.stock import AUDITED, Booking
from crdtsync.devtools.sim.sweeps import Sweeps
from crdtsync.devtools.sim.target import Target
from crdtsync.devtools.sim.workload import Choice, Operation, RecordingTxn
from crdtsync.devtools.sim.world import WALL_START_MS
from crdtsync.errors import RightsElsewhere
from crdtsync.kernels import row_dead
from crdtsync.membership.records import MEMBER
from crdtsync.rows import times, values
from crdtsync.rows.keys import MAP, Place, top
from crdtsync.rows.txn import ARGUMENTS, VALUE, Verb, first_live, rows_below
from crdtsync.storage.summaries import FIRST_SLICE
from crdtsync.storage.txn import Txn

ITEM, PROFILE = top("item", MAP), top("profile", MAP)
UPKEEP_EVERY = (0.02, 0.1)  # seconds between background jobs, each at one node
UPDATE_SHARE = 0.08  # of operations that are `map.update`
TTL_SHARE = 0.5  # of plain register writes that come with a time to live
LOGINS = (
    top("login", lwwregister.CODE),
    top("visits", pncounter.CODE),
    *(top(name, MAP).inside("user", lwwregister.CODE) for name in ("cart", "wishes")),
)
LOGIN_TTLS = (0.2, 0.3, 0.5, 1.0, 5.0, None)
LOGIN_SHARE = 0.1  # of visits that write their login again


def _both(name: str) -> tuple[Place, ...]:
    """Return two places for a type: a top-level key and a field of ITEM."""
    return top(name, BY_NAME[name].code), ITEM.inside(name, BY_NAME[name].code)


LEDGERS, REGISTERS = _both("ledger"), _both("lwwregister")
DELETABLE = _both("boundedcounter")
COUNTERS = (*AUDITED, *DELETABLE)
MOSTLY_AUDITED = (*AUDITED, *COUNTERS)
FORMS = (ranked.RANKED, ranked.MAX, ranked.MIN, ranked.FWW)
KEYS = (*(form.type.name for form in FORMS), "ledger", "boundedcounter", "lwwregister", "item", "profile")
SCOPES = (
    *map(everything_under, KEYS),
    *(ITEM.slot(field) for field in (b"ledger", b"lwwregister", b"boundedcounter", b"maxregister")),
    PROFILE.slot(b"address"),
)


def _small(rng: random.Random) -> int:
    return rng.randrange(4)


def _past(rng: random.Random) -> datetime:
    """Return one of a few times, so that ties are common. It is in the past even for a clock that is hours behind."""
    return times.datetime_of((WALL_START_MS - rng.randint(1, 6) * 86_400_000) * 1000)


def _time(rng: random.Random) -> datetime | None:
    return _past(rng) if rng.random() < 0.6 else None


def _ttl(rng: random.Random) -> float:
    return rng.choice((0.0, 0.05, 0.2, 0.6))


def _movements(rng: random.Random) -> list[dict[str, Any]]:
    """Return enough movements for the bucket to keep a summary of the ledger."""
    return [{"id": str(number), "amount": number, "at": _past(rng)} for number in range(FIRST_SLICE)]


def _reservation(rng: random.Random) -> str:
    """Return a reservation id from a small range, so that ids are reused across nodes."""
    return f"r{rng.randrange(40)}"


def _amount_of(reservation: str) -> int:
    return 1 + int(reservation[1:]) % 3


CHOICES = (
    Choice(5, ranked.RANKED.set, _both("rankedregister"), lambda rng: (_small(rng), rng.randrange(8))),
    Choice(2, ranked.RANKED.set_with_ttl, _both("rankedregister"), lambda rng: (0, rng.randrange(8), _ttl(rng))),
    Choice(3, ranked.MAX.set, _both("maxregister"), lambda rng: rng.randrange(20)),
    Choice(3, ranked.MIN.set, _both("minregister"), lambda rng: rng.randrange(20)),
    Choice(3, ranked.FWW.set, _both("fwwregister"), lambda rng: (_small(rng), _time(rng))),
    *(Choice(1, form.clear, _both(form.type.name), lambda rng: None) for form in FORMS),
    Choice(10, ledger.POST, LEDGERS, lambda rng: (rng.choice("abcde"), rng.choice((-2, 1, 5)), _time(rng))),
    Choice(3, ledger.COUNT, LEDGERS, lambda rng: (rng.randrange(100), _time(rng))),
    Choice(2, ledger.FOLD, LEDGERS, lambda rng: (_past(rng), None, 0)),
    Choice(2, ledger.LOAD, LEDGERS[:1], _movements),
    Choice(8, bounded.INCREMENT, MOSTLY_AUDITED, lambda rng: rng.randint(2, 9)),
    Choice(16, bounded.DECREMENT, MOSTLY_AUDITED, lambda rng: rng.randint(1, 3)),
    Choice(10, bounded.RESERVE, MOSTLY_AUDITED, lambda rng: (id := _reservation(rng), _amount_of(id), _ttl(rng))),
    Choice(1, bounded.COMMIT, COUNTERS, _reservation),
    Choice(1, bounded.RELEASE, COUNTERS, _reservation),
    Choice(1, bounded.RECLAIM, DELETABLE, lambda rng: f"n{rng.randrange(3)}"),
    Choice(2, decimalcounter.ADD, _both("decimalcounter"), lambda rng: rng.choice((0.1, -2.5))),
    Choice(1, sortedset.ADD, _both("sortedset"), lambda rng: (rng.choice("ab"), _small(rng))),
    Choice(1, sortedset.INCREMENT, _both("sortedset"), lambda rng: (rng.choice("ab"), rng.choice((0.1, -2.5)))),
    Choice(1, sortedset.DISCARD, _both("sortedset"), lambda rng: rng.choice("ab")),
    Choice(6, lwwregister.SET, REGISTERS, _small),
    Choice(5, lwwregister.COMPARE_AND_SET, REGISTERS, lambda rng: (rng.choice((None, 0, 1, 2)), _small(rng))),
    Choice(2, pncounter.ADD_AND_GET, _both("pncounter"), lambda rng: rng.choice((1, -2))),
    Choice(7, expiry.EXPIRE, SCOPES, lambda rng: rng.choice((None, _ttl(rng), _ttl(rng)))),
    Choice(3, DELETE, SCOPES, lambda rng: None),
    Choice(1, cursor.COMMIT, (cursor.place_of("reader"),), lambda rng: ["", make_token(_small(rng), {}), None]),
    Choice(0.5, cursor.DELETE, (cursor.place_of("reader"),), lambda rng: None),
)
WEIGHTS = [choice.weight for choice in CHOICES]
# These seeds write no sorted sets or decimal counters, so that those which have found a fault keep their schedules.
RECORDED_SEEDS = range(1_000_000, 50_000_000)
RECORDED_WEIGHTS = [choice.weight * (choice.verb not in sortedset.VERBS + decimalcounter.VERBS) for choice in CHOICES]
# The final write that every member must accept. It shows that each knows that the others support extension types.
LAST_EXTENDED = Operation(
    "increment", top("last", bounded.CODE), 1, partial(models.execute, bounded.INCREMENT), self_checking=True
)


def _record(rng: random.Random) -> dict[str, Any]:
    address = rng.choice((None, {}, {"city": _small(rng)}, {"city": _small(rng), "zip": _small(rng)}))
    fields = {"name": _small(rng), "plan": rng.choice("ab"), "address": address}
    return {name: value for name, value in fields.items() if rng.random() < 0.7}


def _encoded(verb: Verb, argument: Any) -> Any:
    if verb.takes == ARGUMENTS:
        return [values.encode(each) for each in argument]
    return values.encode(argument) if verb.takes == VALUE else argument


def _checked(name: str, place: Place, argument: Any, run: Callable[[Any, Place, Any], None]) -> Operation:
    return Operation(name, place, argument, run, self_checking=True)


class ExtendedWorkload:
    """Draws the extended operations of one run, and runs the nodes' background jobs in virtual time."""

    def __init__(self, cluster: Target) -> None:
        self.cluster, self.world, self.audit = cluster, cluster.world, cluster.checkers.stock
        self._rng = random.Random(f"extended {cluster.world.seed}")
        self.renewals = RenewalAudit()
        self.sweeps = Sweeps(cluster, self.renewals)
        self._needs: dict[tuple[str, str, Place], int] = {}  # (node, bucket, counter) -> rights that a caller lacked

    # -- client operations

    def choose(self, node: SimNode, bucket: str) -> list[Operation]:
        """Return the operations of one call, or an empty list if the basic workload makes this call."""
        rng, plan = self._rng, self.cluster.plan
        if rng.random() >= plan.extended:
            return []
        count = rng.randint(2, 3) if rng.random() < plan.batches else 1
        return [operation for _ in range(count) for operation in self._draw(node, bucket)]

    def _draw(self, node: SimNode, bucket: str) -> list[Operation]:
        rng = self._rng
        if rng.random() < UPDATE_SHARE:
            return [_checked("map.update", PROFILE, _record(rng), models.update)]
        (choice,) = rng.choices(CHOICES, RECORDED_WEIGHTS if self.world.seed in RECORDED_SEEDS else WEIGHTS)
        place, argument = rng.choice(choice.places), choice.argument(rng)
        operations = [self._operation(node, bucket, choice.verb, place, argument)]
        if choice.verb is lwwregister.SET and rng.random() < TTL_SHARE:
            operations.append(self._operation(node, bucket, expiry.EXPIRE, place, _ttl(rng)))
        elif choice.verb is bounded.RESERVE:
            end = self._operation(node, bucket, rng.choice((bounded.COMMIT, bounded.RELEASE)), place, argument[0])
            self.world.after(rng.uniform(0.0, 0.3), partial(self._submit, node, bucket, end))
        return operations

    def _operation(self, node: SimNode, bucket: str, verb: Verb, place: Place, argument: Any) -> Operation:
        return _checked(verb.name, place, argument, partial(self._run, node, bucket, verb))

    def _run(self, node: SimNode, bucket: str, verb: Verb, txn: RecordingTxn, place: Place, argument: Any) -> None:
        first, ended = len(txn.changes), _ended_by(verb, txn, place)
        try:
            if TYPES.get(place.code) is cursor.TYPE:
                verb.run(txn, place, _encoded(verb, argument))
            else:
                models.execute(verb, txn, place, _encoded(verb, argument))
        except RightsElsewhere as error:
            self._needs[node.name, bucket, place] = error.amount
            raise
        if verb is expiry.EXPIRE and len(txn.changes) > first:
            _on_commit(txn, partial(self._note_renewals, node, bucket))
        if ended:
            _on_commit(txn, partial(self.cluster.endings.note, node.replica, bucket, ended))
        if place in AUDITED and len(txn.changes) > first:
            image = txn.changes[-1][2]
            if not row_dead(image):  # a tombstone only ends a reservation, which adds and sells nothing
                self.audit.announce(image, _booking(verb, place, argument))

    def _note_renewals(self, node: SimNode, bucket: str, txn: Txn) -> None:
        for scope in (rowkey[len(expiry.HEAD) :] for rowkey in txn.rows if rowkey.startswith(expiry.HEAD)):
            if renewal := renewal_in(txn, scope, node, self.cluster.nodes.values()):
                self.renewals.renewals[bucket, scope].append(renewal)

    def _submit(self, node: SimNode, bucket: str, operation: Operation) -> None:
        """Issue a write outside the plan's operations. These stop with the plan's, so that the replicas converge."""
        if self.cluster.working() and node.accepts(bucket):
            self.cluster.write(node, bucket, [operation])

    # -- background jobs

    def start(self) -> None:
        """Start the background jobs. They stop when the plan's operations are done."""
        if self.cluster.plan.extended and self.cluster.operations < self.cluster.plan.operations:
            self.audit.acknowledge()
            if ready := self.cluster.writable():
                self._upkeep(self._rng.choice(ready), self._rng.choice(self.cluster.plan.buckets))
            self.world.after(self._rng.uniform(*UPKEEP_EVERY), self.start)

    def _upkeep(self, node: SimNode, bucket: str) -> None:
        held = node.store.buckets.get(bucket)
        if held is None:
            return
        self.sweeps.sweep(node, bucket)
        self._submit(
            node, bucket, _checked("visit", self._rng.choice(LOGINS), None, partial(self._visit, node, bucket))
        )
        for place in (*AUDITED, self._rng.choice(DELETABLE)):
            need = self._needs.pop((node.name, bucket, place), 0)
            self._submit(node, bucket, _checked("rebalance", place, need, partial(self._rebalance, node)))

    def _visit(self, node: SimNode, bucket: str, txn: RecordingTxn, place: Place, nothing: None) -> None:
        """Renew a login, as a web application does with each request. One that has ended may begin again."""
        if first_live(txn, place.prefix) is None or self._rng.random() < LOGIN_SHARE:
            verb = lwwregister.SET if place.code == lwwregister.CODE else pncounter.ADD_AND_GET
            self._run(node, bucket, verb, txn, place, 1)
        self._run(node, bucket, expiry.EXPIRE, txn, everything_under(place.name), self._rng.choice(LOGIN_TTLS))

    def _rebalance(self, node: SimNode, txn: RecordingTxn, place: Place, need: int) -> None:
        """Expire the node's overdue reservations, request the rights that it lacks, and grant others' requests."""
        for rowkey, _ in list(rows_below(txn, reservations.HEAD + place.prefix)):
            if reservations.owner_of(rowkey) == txn.node:
                reservations.expire(txn, rowkey)
        if first_live(txn, rights.HEAD + place.prefix) is None:
            return
        members = {name for name, (_, state) in node.replica.members().items() if state == MEMBER} | {txn.node}
        if need or rights.requests_of(txn, place).get(txn.node, rights.Request()).amount:
            rights.request(txn, place, need)
        rights.rebalance(txn, place, members, members & set(node.engine.reachable()))

    def hand_over(self, node: SimNode) -> None:
        """Transfer the rights of a node that is about to leave to another member."""
        heirs = sorted(node.replica.members().keys() - {node.identity})
        if self.cluster.plan.extended and heirs:
            for bucket in self.cluster.plan.buckets:
                for place in AUDITED:
                    self._submit(node, bucket, _checked("hand_over", place, heirs[0], rights.hand_over))


def _ended_by(verb: Verb, txn: RecordingTxn, place: Place) -> list[bytes]:
    """Return the expired scopes that an operation will delete or write afresh."""
    if verb is expiry.EXPIRE or TYPES.get(place.code) is cursor.TYPE:
        return []
    if verb in expiry.REMOVALS:
        return list(models.due_among(txn, [place.prefix] if verb is DELETE else []))
    return list(models.due_among(txn, expiry.scopes_around(place.prefix)))


def _on_commit(recording: RecordingTxn, call: Callable[[Txn], None]) -> None:
    """Add to the calls that follow a transaction's commit."""
    earlier = cast(Txn, recording.txn).on_commit

    def both(txn: Txn) -> None:
        if earlier is not None:
            earlier(txn)
        call(txn)

    cast(Txn, recording.txn).on_commit = both


def _booking(verb: Verb, place: Place, argument: Any) -> Booking:
    """Return the effect on a bounded counter of an operation that wrote events."""
    if verb is bounded.INCREMENT:
        return Booking(place.prefix, added=argument)
    if verb is bounded.DECREMENT:
        return Booking(place.prefix, taken=argument, sold=argument)
    if verb is bounded.RESERVE:
        return Booking(place.prefix, taken=argument[1])
    return Booking(place.prefix, sold=_amount_of(argument) if verb is bounded.COMMIT else 0)
