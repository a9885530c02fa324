"""The background job of bounded counters: it moves rights between members and expires reservations.

datatypes/rights.py has the rules; this module schedules them. A counter is checked after a local operation, when
another member's request changes, and during a walk over all counters. A fast walk runs when the bucket's holders
or their links change. A slow one runs after any change to the bucket, and also finds overdrafts.

Only the members that hold a bucket have rights to its counters. An edge node has none: it may vanish at any time, and
nobody could tell whether it will still spend them.
"""

from __future__ import annotations

import heapq
import logging
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple, cast
from weakref import WeakKeyDictionary

from crdtsync.datatypes import bounded, reservations, rights
from crdtsync.datatypes.bounded import CODE
from crdtsync.datatypes.escrow import Accounts
from crdtsync.errors import MembershipMisuse, RightsElsewhere, StoreDamaged, WaitTimeout
from crdtsync.kernels import keys_unpack
from crdtsync.membership.placement import Placement, matches, normalized
from crdtsync.membership.records import MEMBER
from crdtsync.rows import values
from crdtsync.rows.keys import Place, after_object, object_prefix, place_of
from crdtsync.rows.txn import Txn, Verb, first_live, rows_below
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.sync.rescue_file import decode_rescue, rescue_names

if TYPE_CHECKING:
    from crdtsync.node.maintenance import Alarm
    from crdtsync.node.replica import Replica

log = logging.getLogger("crdtsync.node")
PER_TRANSACTION = 50  # counters, or reservations, per transaction; they share one sync
WITHDRAW_AFTER = 0.5  # s without a retry after which a request for rights is withdrawn
CATCH_UP_POLL = 0.05  # s between checks of whether a node that has started again has caught up
SLOW_WALK = 0.5  # s between two steps of the slow walk


class Cluster(NamedTuple):
    """The members that hold a bucket, as this node sees them."""

    members: frozenset[str]  # those that serve it, and this node
    reachable: frozenset[str]
    holders: frozenset[str]  # also those that load or drop it: the end of a drop can leave rights stranded


class Agenda:
    """The pending work of one bucket. Guarded by the store lock."""

    def __init__(self) -> None:
        self.dirty: dict[bytes, None] = {}  # prefixes of the counters to check
        self.needs: dict[bytes, tuple[int, float]] = {}  # prefix -> (amount that a caller lacks, time of its last try)
        # heap of (expiry, row key) of own reservations; None: not loaded
        self.timers: list[tuple[int, bytes]] | None = None
        self.overdrawn: set[bytes] = set()  # counters that have been reported
        self.cursor: bytes | None = None  # position of the running walk
        self.fast = False
        self.next_step = 0.0
        self.walked: tuple[Cluster, dict[int, int]] | None = None  # members and version vector at the last walk's start


class Escrow:
    """Manages the bounded counters of one node."""

    def __init__(self, local: Replica, alarm: Alarm) -> None:
        self._local, self._store, self._alarm = local, local.store, alarm
        self._monotonic = local.clock.monotonic
        self._agendas: WeakKeyDictionary[Bucket, Agenda] = WeakKeyDictionary()
        self._kept: Sequence[str] | None = None  # while buckets are given up: the patterns of those that stay
        self._stranded: dict[tuple[str, bytes], list[str]] = {}  # by bucket and counter, its former holders with rights
        self._rescued: tuple[list[str], set[tuple[str, bytes]]] = [], set()  # rescue files, and the counters in them

    # -- under the store lock

    def operate(self, name: str, verb: Verb, place: Place, argument: Any, run: Callable[[Place, Any], Any]) -> Any:
        """Check an operation on a bounded counter in the bucket `name`, `run` it, and schedule rebalancing."""
        if self._local.config.is_edge and verb in bounded.VERBS:
            raise MembershipMisuse(
                f"An edge node holds no rights, so it cannot change the bounded counter {place.name!r}.",
                hint="Change it through a server with crdtsync.connect(), or count offline with a pncounter or ledger.",
            )
        if verb is bounded.RECLAIM and values.load(argument) in (self._store.node, *self._placement().holders(name)):
            raise MembershipMisuse(
                f"Node {values.load(argument)!r} is a member and may still spend its rights.", hint="Evict it first."
            )
        bucket = self._store.core.named.get(name)
        if bucket is None or not self._store.identity.cluster():
            return run(place, argument)
        agenda = self._agenda(bucket)
        if verb.durable and not self._is_current(name):
            raise RightsElsewhere(
                f"Node {self._store.node!r} has not caught up with another member since it started, so it does not "
                f"know which rights to the bounded counter {place.name!r} it still holds.",
                hint="Try again once it has reached one. If they are all gone for good, evict them with --force.",
            ).about(place.name, place.fields, 0, 0)
        if verb.durable and self._is_in_rescue(name, place.prefix):
            raise RightsElsewhere(
                f"Node {self._store.node!r} has changes of the bounded counter {place.name!r} in a rescue file, so it "
                "does not know which rights it holds.",
                hint="Replay or drop that file: `crdtsync rescue show`.",
            ).about(place.name, place.fields, 0, 0)
        was_needed = place.prefix in agenda.needs
        try:
            result = run(place, argument)
        except RightsElsewhere as error:
            if error.amount >= agenda.needs.get(place.prefix, (0, 0))[0]:
                agenda.needs[place.prefix] = error.amount, self._monotonic()
            self._schedule(agenda, place.prefix)
            if names := _former_holders(Accounts.of(cast(Txn, bucket), place), self._cluster(name)):
                error.hint = (
                    f"{' and '.join(names)} cannot hand over rights any more. Once such a node is down for good, take "
                    f"its share with reclaim({names[0]!r}) on this counter."
                )
            raise
        if verb is bounded.RESERVE or verb is bounded.DECREMENT:
            taken = argument if verb is bounded.DECREMENT else values.load(argument[1])
            if taken >= agenda.needs.get(place.prefix, (0, 0))[0]:
                agenda.needs.pop(place.prefix, None)
        # A node that has always been alone has nobody to ask or to give to.
        if was_needed or len(self._store.identity.members()) > 1 or verb not in bounded.VERBS:
            self._schedule(agenda, place.prefix)
        return result

    def note(self, bucket: Bucket, rowkey: bytes, image: bytes | None) -> None:
        """Schedule a check of a counter that is new or has a peer's request, or the timer of an own reservation."""
        if rowkey.startswith(rights.HEAD):
            prefix, agenda = object_prefix(rowkey[len(rights.HEAD) :]), self._agenda(bucket)
            if rowkey != rights.HEAD + prefix + self._store.node.encode() or agenda.walked is None:
                self._schedule(agenda, prefix)
        elif rowkey.startswith(reservations.HEAD) and self._set_timer(self._agenda(bucket), rowkey, image):
            self._alarm.ring()

    def needed(self, bucket: Bucket) -> bool:
        """Return whether the bucket has a bounded counter or a reservation."""
        if any(bucket.scan(head, b"", 1, skip_damaged=True) for head in (rights.HEAD, reservations.HEAD)):
            self._agenda(bucket)
        return bucket in self._agendas

    def _is_current(self, name: str) -> bool:
        """Return False while the node may run from an old copy of its directory, with rights that it has spent."""
        engine = self._local.engine
        return engine is None or engine.catch_up.is_current(name)

    def _is_in_rescue(self, name: str, prefix: bytes) -> bool:
        """Return whether a full resync moved the counter's changes to a rescue file, so rights could be spent twice."""
        files = rescue_names(self._store.core.disk.list())
        if files != self._rescued[0]:
            found: set[tuple[str, bytes]] = set()
            for file in files:
                with suppress(StoreDamaged, FileNotFoundError):  # it cannot be replayed either
                    content = decode_rescue(self._store.core.disk.read(file))
                    for part in content.parts:
                        rowkeys = keys_unpack(part.count, part.keys, len(part.actors))
                        found |= {(content.bucket, head) for head in map(object_prefix, rowkeys) if head[-1:] == CODE}
            self._rescued = files, found
        return (name, prefix) in self._rescued[1]

    def _agenda(self, bucket: Bucket) -> Agenda:
        if (agenda := self._agendas.get(bucket)) is None:
            agenda = self._agendas[bucket] = Agenda()
        return agenda

    def _schedule(self, agenda: Agenda, prefix: bytes) -> None:
        agenda.dirty[prefix] = None
        self._alarm.ring()

    def _set_timer(self, agenda: Agenda, rowkey: bytes, image: bytes | None) -> bool:
        """Start the timer of a reservation made by this node. Returns whether it may be the next to expire."""
        state = reservations.state_of(image)
        if state is None or reservations.owner_of(rowkey) != self._store.node:
            return False
        if agenda.timers is not None:
            heapq.heappush(agenda.timers, (state.until, rowkey))
        return agenda.timers is None or agenda.timers[0][1] is rowkey

    # -- on the background thread

    def run(self, bucket: Bucket) -> float:
        """Do some of the work that is due, and return the seconds until more is due."""
        agenda = self._agendas.get(bucket)
        if agenda is None:
            return math.inf
        with self._store.lock:
            if not self._is_current(bucket.name):
                return CATCH_UP_POLL
            cluster, timers = self._cluster(bucket.name), self._timers(bucket, agenda)
            self._walk(bucket, agenda, cluster)
            for prefix, (_, tried) in list(agenda.needs.items()):
                if tried + WITHDRAW_AFTER < self._monotonic():
                    del agenda.needs[prefix]
                    agenda.dirty[prefix] = None
        if agenda.dirty or (timers and timers[0][0] <= self._store.core.hybrid.now_us()):
            try:
                self._local.change(bucket.name, lambda txn: self._work(txn, bucket, agenda, cluster))
            except BaseException:
                agenda.timers = agenda.walked = None  # reload what the failed transaction took off the agenda
                raise
        if agenda.dirty or (agenda.fast and agenda.cursor is not None):
            return 0.0
        return min((timers[0][0] - self._store.core.hybrid.now_us()) / 1e6 if timers else math.inf, WITHDRAW_AFTER / 2)

    def _placement(self) -> Placement:
        return Placement(self._store.identity.members())

    def _cluster(self, bucket: str) -> Cluster:
        placement, engine = self._placement(), self._local.engine
        members = frozenset(placement.ready_holders(bucket)) | {self._store.node}
        peers = {} if engine is None else dict(engine.ctx.peers)
        linked = {name for name, peer in peers.items() if peer.link is not None}
        return Cluster(members, members & linked, frozenset(placement.holders(bucket)))

    def _timers(self, bucket: Bucket, agenda: Agenda) -> list[tuple[int, bytes]]:
        if agenda.timers is None:
            rows = list(rows_below(bucket, reservations.HEAD))
            agenda.timers = []
            for row in rows:
                self._set_timer(agenda, *row)
        return agenda.timers

    def _walk(self, bucket: Bucket, agenda: Agenda, cluster: Cluster) -> None:
        """Put the next counters of the walk on the agenda."""
        members_changed = agenda.walked is None or agenda.walked[0] != cluster
        if members_changed or (agenda.cursor is None and agenda.walked != (cluster, bucket.clock)):
            agenda.cursor, agenda.fast, agenda.walked = b"", members_changed, (cluster, dict(bucket.clock))
            stranded = (prefix for name, prefix in self._stranded if name == bucket.name)
            for prefix in [each for each in stranded if first_live(bucket, each) is None]:  # no walk finds these
                del self._stranded[bucket.name, prefix]
        if agenda.cursor is not None and not agenda.dirty and (agenda.fast or self._monotonic() >= agenda.next_step):
            found = list(islice(_counters(bucket, agenda.cursor), PER_TRANSACTION))
            agenda.dirty.update(dict.fromkeys(found))
            agenda.cursor = found[-1] if len(found) == PER_TRANSACTION else None
            agenda.next_step = self._monotonic() + SLOW_WALK

    def _work(self, txn: Txn, bucket: Bucket, agenda: Agenda, cluster: Cluster) -> None:
        self._local.check_membership()
        for _ in range(PER_TRANSACTION):
            if not agenda.timers or agenda.timers[0][0] > txn.now_us():
                break
            _, rowkey = heapq.heappop(agenda.timers)
            if self._is_in_rescue(bucket.name, object_prefix(rowkey[len(reservations.HEAD) :])):
                heapq.heappush(agenda.timers, (txn.now_us() + 1_000_000, rowkey))  # the file may hold its commit
            else:
                reservations.expire(txn, rowkey)
        for prefix in list(islice(agenda.dirty, PER_TRANSACTION)):
            del agenda.dirty[prefix]
            expired = bucket.deadlines.around(prefix) <= txn.now_us()
            if matches(self._kept, bucket.name) and not (expired or self._is_in_rescue(bucket.name, prefix)):
                accounts = self._balance(txn, agenda, place_of(prefix), cluster)
                self._note_stranded(bucket.name, prefix, accounts, cluster)

    def stranded(self) -> dict[str, list[str]]:
        """Return the counters in which former holders have rights, by those holders' names. Never blocks."""
        found: dict[str, list[str]] = {}
        for (bucket, prefix), names in sorted(self._stranded.copy().items()):
            place = place_of(prefix)
            for name in names if bucket in self._store.core.named else ():
                found.setdefault(name, []).append(f"{' / '.join((place.name, *place.fields))!r} (bucket {bucket!r})")
        return found

    def _note_stranded(self, bucket: str, prefix: bytes, accounts: Accounts, cluster: Cluster) -> None:
        if names := _former_holders(accounts, cluster):
            self._stranded[bucket, prefix] = names
        else:
            self._stranded.pop((bucket, prefix), None)

    def _balance(self, txn: Txn, agenda: Agenda, place: Place, cluster: Cluster) -> Accounts:
        me = txn.node
        if all(name == me or record.state != MEMBER for name, record in self._store.identity.members().items()):
            self._inherit(txn, place)
        need, _ = agenda.needs.get(place.prefix, (0, 0))
        asked = rights.requests_of(txn, place).get(me, rights.Request()).amount
        if need or asked:  # repeat the request so that peers check again, or withdraw it
            rights.request(txn, place, need)
        accounts = rights.rebalance(txn, place, cluster.members, cluster.reachable)
        if not (need or asked) and rights.runs_low(accounts, me, cluster.members, cluster.reachable):
            rights.request(txn, place, 0)
        if accounts.rights[me] >= 0:
            agenda.overdrawn.discard(place.prefix)
        elif place.prefix not in agenda.overdrawn:
            agenda.overdrawn.add(place.prefix)
            self._store.counters["overdrafts"] += 1
            text = (
                "%s: this node has spent %d more of the bounded counter %r than it held: it ran from an old copy of its"
                " directory, its rights were reclaimed, or the counter was deleted at the same time"
            )
            log.error(text, me, -accounts.rights[me], " / ".join((place.name, *place.fields)))
        return accounts

    def _inherit(self, txn: Txn, place: Place) -> None:
        """Take over the rights of non-members, for a store that was renamed or restored as a new cluster."""
        accounts = Accounts.of(txn, place)
        with_amounts = {name for name, amount in (*accounts.rights.items(), *accounts.reserved.items()) if amount > 0}
        for name in with_amounts - self._store.identity.members().keys() - {txn.node}:
            bounded.reclaim(txn, place, values.encode(name))

    # -- joining and leaving

    def before_joining(self) -> None:
        """Inherit the rights of former names before meeting the first peer, after which that is impossible."""
        for bucket in list(self._store.core.named.values()):
            self._for_each_counter(bucket, self._inherit)

    def before_start(self) -> None:
        """Give up the rights in the buckets that the engine will drop because the `buckets` setting has changed."""
        setting = normalized(self._local.config.buckets)
        if setting and setting != self._store.holdings.saved_patterns().get("setting"):
            self._hand_over(setting)

    @contextmanager
    def giving_up(self, kept: Sequence[str] = ()) -> Iterator[None]:
        """Wrap leaving, or dropping the buckets that `kept` does not match: first give up the rights in those."""
        try:
            self._hand_over(kept)
            yield
        finally:
            self._kept = None

    def _hand_over(self, kept: Sequence[str]) -> None:
        """Transfer the rights outside `kept` to another holder, preferably a reachable one, and ask for no more."""
        self._kept, engine, me = kept, self._local.engine, self._store.node
        if engine is not None and engine.ctx.state != MEMBER:
            return
        for bucket in list(self._store.core.named.values()):
            cluster = self._cluster(bucket.name)
            heir = min(cluster.reachable or cluster.members - {me}, default="")
            if heir and not matches(kept, bucket.name) and me in self._placement().ready_holders(bucket.name):
                self._await_current(bucket)
                self._for_each_counter(bucket, partial(rights.hand_over, receiver=heir))

    def _await_current(self, bucket: Bucket) -> None:
        """Wait until the node knows its rights in a bucket. Raises WaitTimeout."""
        deadline = self._monotonic() + self._local.config.join_timeout
        while True:
            with self._store.lock:
                if not self.needed(bucket) or self._is_current(bucket.name):
                    return
            if self._monotonic() >= deadline:
                text = f"The node cannot hand over its rights in bucket {bucket.name!r} before it has caught up."
                raise self._local.refused(WaitTimeout(text, hint="Try again once it has reached another member."))
            self._local.clock.sleep(CATCH_UP_POLL)

    def _for_each_counter(self, bucket: Bucket, change: Callable[[Txn, Place], None]) -> None:
        def run(prefixes: list[bytes], txn: Txn) -> None:
            self._local.check_membership()
            for prefix in prefixes:
                if not self._is_in_rescue(bucket.name, prefix):
                    change(txn, place_of(prefix))

        counters = _counters(bucket, b"") if self.needed(bucket) else iter(())
        while found := list(islice(counters, PER_TRANSACTION)):
            self._local.change(bucket.name, partial(run, found))


def _former_holders(accounts: Accounts, cluster: Cluster) -> list[str]:
    """Return the nodes whose rights only `reclaim` can move: they were evicted, or have dropped the bucket."""
    former = {*accounts.rights, *accounts.reserved} - cluster.holders - cluster.members
    return sorted(name for name in former if accounts.rights[name] + accounts.reserved[name] > 0)


def _counters(bucket: Bucket, after: bytes) -> Iterator[bytes]:
    """Yield the prefixes of a bucket's bounded counters after `after`, from the index."""
    while (rowkey := first_live(bucket, rights.HEAD, after and after_object(rights.HEAD + after))) is not None:
        yield (after := object_prefix(rowkey[len(rights.HEAD) :]))
