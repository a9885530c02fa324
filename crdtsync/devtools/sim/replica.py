"""The state of one simulated node, as the checkers read it."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from crdtsync.clocks.vector import covers, join
from crdtsync.datatypes import bounded, gcounter, pncounter
from crdtsync.devtools.sim.decode import actor_bytes, row_name
from crdtsync.devtools.sim.disk import SimDisk
from crdtsync.devtools.sim.history import Clock
from crdtsync.kernels import row_context, rows_unpack
from crdtsync.replication import peers as states
from crdtsync.replication.engine import Engine
from crdtsync.replication.sync.reorder_buffer import PARKED_MAX
from crdtsync.rows.keys import parse
from crdtsync.rows.packed import Row
from crdtsync.storage.store import Store
from crdtsync.storage.sync.rescue_file import decode_rescue
from crdtsync.storage.table.encoding import ROWS, physical

CELLS = (gcounter.CODE, pncounter.CODE, bounded.CODE)  # types whose rows belong to an actor each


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
        self.boots = 0
        self.up = False
        self.store: Store
        self.engine: Engine
        self.touched: dict[str, set[bytes]] = {}  # keys of the rows that changed since the last check
        self._looked: dict[str, dict[int, int]] = {}  # version vectors by actor index, as of the last check

        # Version vectors by bucket, for the checks after a restart.
        self._durable: dict[str, Clock] = {}  # everything that was ever reported as synced
        self._last_held: dict[str, Clock] = {}  # at the moment of a crash within a disk operation
        self.promised: dict[str, Clock] = {}  # what the next incarnation must recover
        self.checkpointed: dict[str, Clock] = {}  # what the last checkpoint wrote to the row table
        self.was_entering = False  # whether the last process ended during a join or full resync

        # The state at the beginning of the last full resync, by bucket.
        self.collected: dict[str, Clock] = {}  # GC horizons
        self.had: dict[str, dict[bytes, Clock]] = {}  # causal contexts by row name
        self.unreadable: dict[str, set[bytes]] = {}  # names of quarantined rows
        self.given_up: dict[str, int] = {}  # bucket numbers

    # -- lifecycle
    def started(self) -> None:
        """Mark the replica as running, and begin to track changes to its newly opened store."""
        self.up, self._looked, self.touched = True, {}, {}
        self.store.on_change.append(self._touch)
        if self.disk.flipped:
            self.look_for_damage()

    def stopping(self, power: bool) -> None:
        """Record what the next incarnation must recover: after a power cut, only what was synced."""
        self.promised = {}
        self.was_entering = self.may_start_over()
        for bucket in self.buckets():
            synced = self._durable[bucket] = join(self._durable.get(bucket, {}), self.synced_clock(bucket))
            held = self._last_held.get(bucket, {}) if self.disk.gone else self.clock(bucket)
            self.promised[bucket] = synced if power else join(synced, held)

    def resync_started(self) -> None:
        """Record the state that a full resync is about to replace, to check the rescue files against."""
        self.collected = {bucket: self.store.floor(bucket) for bucket in self.buckets()}
        self.had = {bucket: self.contexts(bucket) for bucket in self.buckets()}
        self.unreadable = {bucket: self.set_aside(bucket) for bucket in self.buckets()}
        self.given_up = {bucket: held.number for bucket, held in self.store.named.items()}

    def take_over(self, clone: SimReplica) -> None:
        """Continue with the directory of a clone, as its process left it."""
        self.disk, self._durable, self.promised = clone.disk, clone._durable, clone.promised
        self.checkpointed, self.was_entering = clone.checkpointed, clone.was_entering
        self.boots += clone.boots

    # -- membership
    def members(self) -> dict[str, tuple[int, str]]:
        """Whom it counts as what, and for the how manieth time."""
        return {name: (record.epoch, record.state) for name, record in self.store.members().items()}

    def knows_later(self, other: SimReplica) -> bool:
        """Whether it has been greeted by a later start under the name of another node."""
        peer = self.engine.core.peers.get(other.identity)
        return peer is not None and (peer.start, peer.instance) > (other.store.start, other.store.instance)

    def published(self) -> bool:
        """Whether its events belong to a cluster."""
        return self.up and self.store.cluster() != 0

    def may_start_over(self) -> bool:
        """Whether its clock may go back: it takes a member's state instead of its own."""
        return self.engine.state in (states.STARTING_OVER, states.JOINING)

    @property
    def has_left(self) -> bool:
        """Whether it has left the cluster, in good order."""
        return self.up and self.engine.state == states.LEFT

    @property
    def has_to_leave(self) -> bool:
        """Whether a member has recorded that it left, which it has still to hear."""
        return self.up and self.engine.state == states.LEAVING and any(
            other.up and other.members().get(self.identity, (0, ""))[1] == "left" for other in self.others()
        )  # fmt: skip

    def others(self) -> list[SimReplica]:
        """All other nodes."""
        return [node for node in self._replicas() if node is not self]

    def queues(self) -> dict[str, tuple[int, int]]:
        """What waits in the engine, by name: how much, and how much may."""
        engine, settings = self.engine, self.engine.core.settings
        parked = engine.gossip.parked
        flights = [flight for peer in engine.core.peers.values() for flight in peer.flight.values()]
        return {
            "effects": (len(engine.core.effects), 0),
            "links": (len(engine.core.links), settings.links_max),
            "pushes parked": (parked.most(), PARKED_MAX),
            "bytes parked": (parked.bytes, settings.parked_bytes_max),
            "pushes in flight": (max(map(len, flights), default=0), settings.credit_parts),
            "transfers served": (len(engine.transfers.served), settings.transfers_out_max + len(engine.core.peers)),
            "conflicts kept": (len(self.store.conflicts), settings.conflicts_kept),
        }

    # -- durability
    def lacks_promised(self) -> bool:
        return any(not covers(self.clock(bucket), clock) for bucket, clock in self.promised.items())

    def note_end(self) -> None:
        """The process ends here: what its code still does to its memory, as the stack unwinds, nobody has seen."""
        if self.up:
            self._last_held = {bucket: self.clock(bucket) for bucket in self.buckets()}

    def holding(self, bucket: str) -> Clock:
        """What is known to be on its disk."""
        return join(self._durable.get(bucket, {}), self.synced_clock(bucket) if self.up else {})

    def forget_promises(self, bucket: str) -> None:
        """It has another state than its own of before, of which nothing need be found again."""
        self._durable.pop(bucket, None)
        self.promised.pop(bucket, None)
        self.checkpointed.pop(bucket, None)

    # -- version vectors
    def actor_id(self, index: int) -> int:
        """Id of a local actor index; the private actor has a negative stand-in until it is published."""
        return self.store.actors.ids[index] or self.private

    def own_index(self) -> int | None:
        """Index that this start writes under; None: it has written nothing."""
        return self.store._own

    def local_clock(self, bucket: str) -> dict[int, int]:
        """The clock by local indexes."""
        with self.store.lock:
            held = self.store.bucket(bucket)
            return dict(held.clock) if held is not None else {}

    def clock(self, bucket: str) -> Clock:
        """The clock by ids."""
        return self._named(self.local_clock(bucket))

    def synced_clock(self, bucket: str) -> Clock:
        """What the store says is on the disk."""
        held = self.store.bucket(bucket)
        return self._named(held.synced) if held is not None else {}

    def _named(self, clock: dict[int, int]) -> Clock:
        ids, private = self.store.actors.ids, self.private  # as `actor_id`, which would cost more than all the rest
        return {ids[index] or private: seq for index, seq in clock.items()}

    def moved(self) -> list[str]:
        """Buckets whose clock is another than when this was last asked."""
        moved = []
        with self.store.lock:
            for name, bucket in self.store.named.items():
                if self._looked.get(name) != bucket.clock:
                    self._looked[name] = dict(bucket.clock)
                    moved.append(name)
        return moved

    def _touch(self, bucket: str, keys: list[bytes], local: bool) -> None:
        self.touched.setdefault(bucket, set()).update(keys)

    # -- rows
    def buckets(self) -> list[str]:
        return sorted(self.store.buckets())

    def rows(self, bucket: str) -> list[Row]:
        """All rows, dead ones among them, in order."""
        held = self.store.bucket(bucket)
        return list(held.all_rows(skip_damaged=True)) if held is not None else []

    def image(self, bucket: str, key: bytes) -> bytes | None:
        """Image of a row by its key here; None, too, for one that was set aside."""
        held = self.store.bucket(bucket)
        return held.peek(key) if held is not None else None

    def row(self, bucket: str, name: bytes, cell: bool) -> bytes | None:
        """Image of a row by its name in the history."""
        held = self.store.bucket(bucket)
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
        return self.store.actors.index.get(int.from_bytes(owner, "big"))

    def contexts(self, bucket: str) -> dict[bytes, Clock]:
        """Contexts of the rows of a bucket, by their names."""
        own = self.actor_id
        return {
            row_name(key, image, own): {own(actor): seq for actor, seq in row_context(image)}
            for key, image in self.rows(bucket)
        }

    def digest(self, bucket: str) -> int:
        """The digest that the store keeps."""
        held = self.store.bucket(bucket)
        return held.digest() if held is not None else 0

    def rescued(self, bucket: str) -> dict[bytes, Clock]:
        """Rows in the rescue files of a bucket: their names and contexts."""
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
        """Read all rows, as a listing does: one whose key is damaged reads as if it were not there until then."""
        for held in self.store.named.values():
            for _ in held.all_rows(skip_damaged=True):
                pass

    def holds_damage(self, bucket: str) -> bool:
        """Whether rows of a bucket were set aside."""
        held = self.store.bucket(bucket)
        return held is not None and bool(held.damaged)

    def set_aside(self, bucket: str) -> set[bytes]:
        """Names of rows that fail their checksums."""
        self.store.damaged_keys(bucket)  # finds out which of the keys are damaged themselves
        held = self.store.bucket(bucket)
        return set() if held is None else {self._row_name(key) for key in held.damaged.values() if key}

    def flipped_rows(self, bucket: str) -> set[bytes]:
        """Names of rows of a bucket that it has given up, whose bytes in its table are not what was written."""
        number = physical(self.given_up.get(bucket, 0), b"")
        keys = [key for name, key in self.disk.flipped if name == ROWS and isinstance(key, bytes)]
        return {self._row_name(key[len(number) :]) for key in keys if key.startswith(number)}

    def _row_name(self, key: bytes) -> bytes:
        """The name of a row that cannot be read."""
        if parse(key).code in CELLS:
            return key[:-4] + actor_bytes(self.actor_id(int.from_bytes(key[-4:], "big")))
        return key
