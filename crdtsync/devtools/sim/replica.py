"""The state of one simulated node, as the checkers read it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from crdtsync.clocks.vector import covers, join
from crdtsync.datatypes import gcounter, pncounter
from crdtsync.devtools.sim.decode import actor_bytes, row_name
from crdtsync.devtools.sim.disk import SimDisk
from crdtsync.devtools.sim.history import Clock
from crdtsync.devtools.sim.plan import EVERYTHING, Patterns, names
from crdtsync.devtools.sim.settings import BASE
from crdtsync.kernels import CELL, records_rows, row_context, rows_unpack
from crdtsync.membership.placement import ABSENT, DROPPING, LOADING
from crdtsync.replication import peers as states
from crdtsync.replication.edge.engine import EdgeEngine
from crdtsync.replication.engine import Engine
from crdtsync.replication.sync.gossip import SMALL, TINY_WINDOW
from crdtsync.replication.sync.reorder_buffer import PARKED_MAX
from crdtsync.rows.keys import is_extension, parse
from crdtsync.rows.packed import Row
from crdtsync.storage.store import Store
from crdtsync.storage.sync.delta_apply import CONFLICTS_KEPT
from crdtsync.storage.sync.rescue_file import decode_rescue
from crdtsync.storage.sync.resync import is_replaying
from crdtsync.storage.table.encoding import ROWS, physical

COUNTERS = (gcounter.CODE, pncounter.CODE)  # the core types whose rows are cells


class SimReplica:
    """A node's disk, store and engine, and the state that it must still have after a restart.

    It outlives the node's processes. `SimNode` drives it, and the checkers inspect it.
    """

    def __init__(
        self, name: str, identity: str, disk: SimDisk, private: int, replicas: Callable[[], Iterable[SimReplica]]
    ) -> None:
        self.name, self.identity, self.disk = name, identity, disk
        self.private = private  # placeholder id of the private actor until it is published
        self._replicas = replicas  # all replicas of the cluster
        self.patterns = EVERYTHING  # the buckets that the operator wants it to hold
        self.edge = False
        self.role: str | None = None  # in an edge node's certificate
        self.owed: dict[str, Clock] = {}  # by bucket: what it must have loaded before it answers a read
        self.boots = 0
        self.up = False
        self.store: Store
        self.engine: Engine | EdgeEngine
        self.touched: dict[str, set[bytes]] = {}  # keys of the rows that changed since the last check
        self._last_seen: dict[str, dict[int, int]] = {}  # version vectors by actor index, as of the last check

        # Version vectors by bucket, for the checks after a restart.
        self._durable: dict[str, Clock] = {}  # everything that was ever reported as synced
        self._last_held: dict[str, Clock] = {}  # at the moment of a crash within a disk operation
        self.promised: dict[str, Clock] = {}  # what the next incarnation must recover
        self.checkpointed: dict[str, Clock] = {}  # what the last checkpoint wrote to the row table
        self.was_dropping: set[str] = set()  # the buckets that the last process was asked to drop
        self.was_resyncing: set[str] = set()  # the buckets that it was replacing, in a join or full resync
        self._marked: set[str] = set()

        # The state at the beginning of the last full resync, by bucket.
        self.old_horizons: dict[str, Clock] = {}  # GC horizons
        self.old_contexts: dict[str, dict[bytes, Clock]] = {}  # causal contexts by row name
        self.unreadable: dict[str, set[bytes]] = {}  # names of quarantined rows
        self.discarded_buckets: dict[str, int] = {}  # bucket numbers

    # -- lifecycle
    def started(self) -> None:
        """Mark the replica as running, and begin to track changes to its newly opened store."""
        self.up, self._last_seen, self.touched = True, {}, {}
        self.store.core.on_change.append(self._touch)
        self.note_marks()
        if self.disk.flipped:
            self.look_for_damage()

    def stopping(self, power: bool) -> None:
        """Record what the next incarnation must recover: after a power cut, only what was synced."""
        self.promised = {}
        self.was_resyncing = set(filter(self.is_replacing, self.buckets()))
        # A node can crash in the step that drops a bucket. The store then lacks it, but the last check saw it.
        self.was_dropping = set(filter(self.may_drop, {*self.buckets(), *self._last_seen}))
        for bucket in self.buckets():
            synced = self._durable[bucket] = join(self._durable.get(bucket, {}), self.synced_clock(bucket))
            held = self._last_held.get(bucket, {}) if self.disk.gone else self.clock(bucket)
            self.promised[bucket] = synced if power else join(synced, held)

    def resync_started(self, buckets: Iterable[str]) -> None:
        """Record the state of the buckets that a resync is about to replace, to check the rescue files against."""
        for bucket in buckets:
            held = self.store.core.named[bucket]
            self.old_horizons[bucket], self.old_contexts[bucket] = self.actor_ids(held.floor), self.contexts(bucket)
            self.unreadable[bucket], self.discarded_buckets[bucket] = self.quarantined(bucket), held.number

    def take_over(self, clone: SimReplica) -> None:
        """Continue with the directory of a clone, as its process left it."""
        self.disk, self._durable, self.promised = clone.disk, clone._durable, clone.promised
        self.checkpointed, self.was_resyncing = clone.checkpointed, clone.was_resyncing
        self.was_dropping, self.patterns, self.owed = clone.was_dropping, clone.patterns, clone.owed
        self.boots += clone.boots

    # -- membership
    def members(self) -> dict[str, tuple[int, str]]:
        """Return the epoch and state of every member that this node knows."""
        return {name: (record.epoch, record.state) for name, record in self.store.identity.members().items()}

    def knows_later(self, other: SimReplica) -> bool:
        """Return whether this node has seen a later incarnation with the name of `other`."""
        peer = self.engine.ctx.peers.get(other.identity)
        return peer is not None and (peer.start, peer.instance) > (
            other.store.identity.start,
            other.store.identity.instance,
        )

    def published(self) -> bool:
        """Return whether the node is running and its events belong to a cluster."""
        return self.up and self.store.identity.cluster() != 0

    def is_resyncing(self) -> bool:
        """Return whether the version vector may go back, because the node is replacing its state with a member's."""
        return self.engine.state in (states.STARTING_OVER, states.JOINING)

    def is_replacing(self, bucket: str) -> bool:
        """Return whether a bucket was marked for a resync at the last check. The mark can outlast a member's resync."""
        return self.is_resyncing() or bucket in self._marked

    def note_marks(self) -> list[str]:
        """Record which buckets will be replaced without a replay, as corrupt ones may be. Return the new ones."""
        named = self.store.core.named.items()
        marked = {name for name, held in named if held.staged and (self.disk.flipped or not is_replaying(held))}
        before, self._marked = self._marked, marked
        return sorted(marked - before)

    @property
    def has_left(self) -> bool:
        """Whether the node has left the cluster gracefully."""
        return self.up and self.engine.state == states.LEFT

    @property
    def has_to_leave(self) -> bool:
        """Whether a member has recorded this node's leave, which this node has yet to learn."""
        return self.up and self.engine.state == states.LEAVING and any(
            other.up and other.members().get(self.identity, (0, ""))[1] == "left" for other in self.others()
        )  # fmt: skip

    def access(self, bucket: str) -> str:
        """Return how the engine holds a bucket: see `membership.placement`."""
        return self.engine.access(bucket)

    def wants(self, bucket: str) -> bool:
        """Return whether the operator wants the node to hold a bucket."""
        return names(self.patterns, bucket)

    def wanted(self) -> Patterns:
        """Return the patterns that the engine wants to hold."""
        holding = self.engine.holding() if isinstance(self.engine, EdgeEngine) else self.engine.ctx.replica.holding()
        return EVERYTHING if holding is None else holding.wanted

    def may_write(self, bucket: str) -> bool:
        """Return whether the node should hold a bucket, and its role allows writing to it."""
        return self.wants(bucket) and self.role_may_write(bucket)

    def role_may_write(self, bucket: str) -> bool:
        """Return whether the node's role, if it has one, allows writing to a bucket."""
        allowed = EVERYTHING if self.role is None else BASE.edge_roles[self.role].write
        return names(tuple(each.format(name=self.identity) for each in allowed), bucket)

    def may_drop(self, bucket: str) -> bool:
        """Return whether the node has a reason to delete its copy of a bucket."""
        return not self.wants(bucket) or self.access(bucket) in (ABSENT, LOADING, DROPPING)

    def has_dropped(self, bucket: str, is_replacing: bool) -> bool:
        """Return whether a bucket is gone, and not replaced by an empty copy. An edge node may drop it in a resync."""
        if self.edge and self.store.buckets.get(bucket) is None:
            return True
        return not is_replacing and not self.clock(bucket)

    def others(self) -> list[SimReplica]:
        """Return the replicas of all other nodes."""
        return [node for node in self._replicas() if node is not self]

    def queues(self) -> dict[str, tuple[int, int]]:
        """Return the size and the limit of each of the engine's queues, by name."""
        engine, tuning = self.engine, self.engine.ctx.tuning
        if isinstance(engine, EdgeEngine):
            return {"effects": (len(engine.ctx.effects), 0)}
        parked = engine.gossip.parked
        flights = [flight for peer in engine.ctx.peers.values() for flight in peer.in_flight.values()]
        return {
            "effects": (len(engine.ctx.effects), 0),
            "links": (len(engine.ctx.links), engine.ctx.settings.links_max),
            "pushes parked": (parked.most(), PARKED_MAX),
            "bytes parked": (parked.bytes, tuning.parked_bytes_max),
            "pushes in flight": (max(map(len, flights), default=0), TINY_WINDOW * tuning.credit_parts),
            "pushes in flight behind large ones": (max(map(_beyond_tiny, flights), default=0), tuning.credit_parts),
            "transfers served": (len(engine.transfers.served), tuning.transfers_out_max + len(engine.ctx.peers)),
            "conflicts kept": (len(self.store.applier.conflicts), CONFLICTS_KEPT),
        }

    # -- durability
    def lacks_promised(self) -> bool:
        """Return whether recovery lost events that the last incarnation promised to keep."""
        return any(not covers(self.clock(bucket), clock) for bucket, clock in self.promised.items())

    def note_crash(self) -> None:
        """Record the version vectors at a crash. Later changes, made while the stack unwinds, are never visible."""
        if self.up:
            self._last_held = {bucket: self.clock(bucket) for bucket in self.buckets()}

    def durable_clock(self, bucket: str) -> Clock:
        """Return the version vector that is known to be on disk."""
        return join(self._durable.get(bucket, {}), self.synced_clock(bucket) if self.up else {})

    def forget_promises(self, bucket: str) -> None:
        """Drop the durability promises for a bucket whose state has been replaced."""
        self._durable.pop(bucket, None)
        self.promised.pop(bucket, None)
        self.checkpointed.pop(bucket, None)

    # -- version vectors
    def actor_id(self, index: int) -> int:
        """Return the id of a local actor index. The private actor has a negative placeholder until it is published."""
        return self.store.core.actors.ids[index] or self.private

    def own_index(self) -> int | None:
        """Return the actor index that this incarnation writes under, or None if it has not written."""
        return self.store.core.own_actor

    def local_clock(self, bucket: str) -> dict[int, int]:
        """Return a bucket's version vector, keyed by local actor index."""
        with self.store.lock:
            held = self.store.buckets.get(bucket)
            return dict(held.clock) if held is not None else {}

    def clock(self, bucket: str) -> Clock:
        """Return a bucket's version vector, keyed by actor id."""
        return self.actor_ids(self.local_clock(bucket))

    def synced_clock(self, bucket: str) -> Clock:
        """Return the version vector that the store reports as synced."""
        held = self.store.buckets.get(bucket)
        return self.actor_ids(held.synced) if held is not None else {}

    def actor_ids(self, clock: dict[int, int]) -> Clock:
        """Convert a version vector from local indexes to actor ids."""
        ids, private = self.store.core.actors.ids, self.private  # inlines `actor_id`, whose calls would dominate
        return {ids[index] or private: seq for index, seq in clock.items()}

    def moved(self) -> list[str]:
        """Return the buckets whose version vector has changed since the last call."""
        moved = []
        with self.store.lock:
            named = self.store.core.named
            for name, bucket in named.items():
                if self._last_seen.get(name) != bucket.clock:
                    self._last_seen[name] = dict(bucket.clock)
                    moved.append(name)
            if len(self._last_seen) > len(named):
                moved += [name for name in self._last_seen if name not in named]
                self._last_seen = {name: clock for name, clock in self._last_seen.items() if name in named}
        return moved

    def _touch(self, bucket: str, keys: Sequence[bytes], local: bool) -> None:
        self.touched.setdefault(bucket, set()).update(keys)

    # -- rows
    def buckets(self) -> list[str]:
        return sorted(self.store.buckets.names())

    def rows(self, bucket: str) -> list[Row]:
        """Return all readable rows in key order, including tombstones."""
        held = self.store.buckets.get(bucket)
        return list(held.all_rows(skip_damaged=True)) if held is not None else []

    def image(self, bucket: str, key: bytes) -> bytes | None:
        """Return the encoded row with a local key, or None if it is absent or quarantined."""
        held = self.store.buckets.get(bucket)
        if held is None:
            return None
        prefix = key[: key.find(0) + 2]
        if prefix in held.active.records:  # a check must not unpack it, or none would stay packed until a checkpoint
            return dict(zip(*records_rows({prefix: held.active.records[prefix]}), strict=True)).get(key)
        return held.peek(key)

    def row(self, bucket: str, name: bytes, cell: bool) -> bytes | None:
        """Return an encoded row by its name in the history."""
        held = self.store.buckets.get(bucket)
        if held is None:
            return None
        if cell:
            index = self._index(name[-8:])
            if index is None:
                return None
            name = name[:-8] + index.to_bytes(4, "big")
        return held.get(name)

    def _index(self, owner: bytes) -> int | None:
        if owner == actor_bytes(self.private):
            return 0
        return self.store.core.actors.index.get(int.from_bytes(owner, "big"))

    def contexts(self, bucket: str) -> dict[bytes, Clock]:
        """Return the causal context of each row of a bucket, by row name."""
        own = self.actor_id
        return {
            row_name(key, image, own): {own(actor): seq for actor, seq in row_context(image)}
            for key, image in self.rows(bucket)
        }

    def digest(self, bucket: str) -> int:
        """Return the digest that the store maintains for a bucket."""
        held = self.store.buckets.get(bucket)
        return held.digest() if held is not None else 0

    def rescued(self, bucket: str) -> dict[bytes, Clock]:
        """Return the causal context of each row in a bucket's rescue files, by row name."""
        found: dict[bytes, Clock] = {}
        for name in self.disk.list():
            if name.startswith("rescue-") and (rescue := decode_rescue(self.disk.read(name))).bucket == bucket:
                for part in rescue.parts:
                    ids = part.actors.__getitem__
                    for key, image in rows_unpack(part.count, part.keys, part.images, len(part.actors)):
                        context = {ids(actor): seq for actor, seq in row_context(image)}
                        row = row_name(key, image, ids)
                        found[row] = join(found.get(row, {}), context)
        return found

    # -- corrupt rows
    def look_for_damage(self) -> None:
        """Scan all rows. A row with a corrupt key appears to be absent until a scan finds it."""
        for held in self.store.core.named.values():
            for _ in held.all_rows(skip_damaged=True):
                pass

    def holds_damage(self, bucket: str) -> bool:
        """Return whether a bucket has quarantined rows."""
        held = self.store.buckets.get(bucket)
        return held is not None and bool(held.damaged)

    def quarantined(self, bucket: str) -> set[bytes]:
        """Return the names of the rows that fail their checksums."""
        self.store.repair.damaged_keys(bucket)  # determines which of the keys are corrupt themselves
        held = self.store.buckets.get(bucket)
        return set() if held is None else {self._row_name(key) for key in held.damaged.values() if key}

    def flipped_rows(self, bucket: str) -> set[bytes]:
        """Return the names of the rows with a flipped bit in the bucket that the last full resync discarded."""
        number = physical(self.discarded_buckets.get(bucket, 0), b"")
        keys = [key for name, key in self.disk.flipped if name == ROWS and isinstance(key, bytes)]
        return {self._row_name(key[len(number) :]) for key in keys if key.startswith(number)}

    def _row_name(self, key: bytes) -> bytes:
        """Return the name of an unreadable row from its key alone."""
        parsed = parse(key)
        if parsed.code in COUNTERS or (is_extension(parsed.code) and parsed.tail[0] == CELL):
            return key[:-4] + actor_bytes(self.actor_id(int.from_bytes(key[-4:], "big")))
        return key


def _beyond_tiny(flight: dict[int, states.Push]) -> int:
    """Return the number of pushes in flight, or 0 if those before the last one are tiny enough to allow more."""
    earlier = list(flight.values())[:-1]
    return len(flight) if sum(push.size for push in earlier) >= SMALL else 0
