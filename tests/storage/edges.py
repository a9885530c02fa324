"""An edge node's store and its exchanges with servers, without an engine."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from crdtsync.devtools.sim.disk import SimDisk
from crdtsync.kernels import CELL, LATEST, VALUES, row_cell_value, row_dead, row_latest, row_payloads
from crdtsync.rows.packed import ApplyResult, Delta
from crdtsync.storage.store import Store
from crdtsync.storage.sync.rescue_file import decode_rescue
from tests.storage.helpers import NO_BOUND, NOW, config, publish, rows_of

BUCKET = "default"
NEVER = 2**62  # a timestamp after all others
CHUNK = 200  # bytes; most transfers have several chunks


class Time:
    """A wall clock that the stores of a test share. Only the test advances it."""

    def __init__(self) -> None:
        self.ms = NOW

    def tick(self) -> None:
        self.ms += 10


class Machine:
    """A store on a disk that outlives it."""

    def __init__(self, name: str, time: Time, seed: int = 0, like: Machine | None = None, **settings: Any) -> None:
        self.name, self.time, self.settings = name, time, {"cells_kept": 1, **settings}
        self.rng = random.Random(f"{name}{seed}")
        self.disk = SimDisk(self.rng)
        if like is not None:
            self.disk.copy_from(like.disk)
        self.open()
        publish(self.store)

    def open(self) -> None:
        self.store = Store.open(
            None,
            config(name=self.name, **self.settings),
            disk=self.disk,
            maps=lambda: self.disk.map,
            random=random.Random(self.rng.getrandbits(64)),
            now_ms=lambda: self.time.ms,
            slice_rows=3,
        )

    def restart(self, power: bool = False) -> None:
        """Kill the process, or cut the power, and open the store again."""
        self.store.abandon()
        if power:
            self.disk.crash()
        else:
            self.disk.next_process()
        self.open()

    def clone(self) -> Machine:
        return Machine(self.name, self.time, self.rng.getrandbits(32), self, **self.settings)

    def write(self, operation: Callable[..., Any], *arguments: Any, **keywords: Any) -> None:
        self.time.tick()
        self.store.transact(BUCKET, lambda txn: operation(txn, *arguments, **keywords))

    @property
    def clock(self) -> dict[int, int]:
        return self.store.buckets.clock(BUCKET)

    def contents(self) -> dict[bytes, Any]:
        """Return what the live rows hold, without their dots and timestamps. The cells of a counter are summed."""
        found: dict[bytes, Any] = {}
        for key, image in rows_of(self.store).items():
            if row_dead(image) or key.startswith(b"\0T"):  # retirements
                continue
            if image[0] == CELL:
                found[key[:-4]] = found.get(key[:-4], 0) + row_cell_value(image)
            elif image[0] == LATEST:
                found[key] = row_latest(image)[3]
            else:
                found[key] = row_payloads(image) if image[0] == VALUES else True
        return found

    def count(self, name: str) -> int:
        return int(self.contents().get(name.encode() + b"\0p", 0))

    def rescued(self) -> set[bytes]:
        """Return the names of the keys in the rescue files."""
        files = [decode_rescue(self.disk.read(name)) for name in self.disk.list() if name.startswith("rescue-")]
        chunks = [self.store.applier.decode(BUCKET, part) for file in files for part in file.parts]
        return {key.partition(b"\0")[0] for chunk in chunks for key, _ in chunk.rows}

    # -- as a server

    def collect(self) -> int:
        return self.store.gc.collect(BUCKET, self.clock, NEVER).rows

    def retire(self) -> int:
        """Retire every actor, and seal the retirement. Return its marker."""
        retirements = self.store.retirements
        self.store.identity.new_actor()
        marker = retirements.propose(BUCKET, self.clock)
        retirements.seal(BUCKET, marker)
        return marker

    def fold(self, marker: int | None = None) -> None:
        marker = marker or self.retire()
        while not self.store.retirements.finished(BUCKET, marker):
            self.store.folds.step(BUCKET, marker)


def read(source: Machine, base: dict[int, int]) -> Delta:
    delta = source.store.deltas.read(BUCKET, base, CHUNK, NO_BOUND)
    assert delta is not None
    return delta


def decoded(source: Machine, target: Machine, delta: Delta) -> list[Any]:
    target.store.identity.name_actors(source.store.identity.writers.names)
    return [target.store.applier.decode(BUCKET, part) for part in delta.parts]


def gossip(source: Machine, target: Machine) -> None:
    delta = read(source, target.clock)
    target.store.applier.apply(BUCKET, decoded(source, target, delta), delta.target, delta.floor, delta.stamp_floor)


def is_behind(edge: Machine, server: Machine) -> bool:
    return not edge.store.buckets.has(BUCKET, server.store.buckets.floor(BUCKET))


def send(edge: Machine, server: Machine, meanwhile: Callable[[], object] = lambda: None) -> None:
    """Send the edge's changes. `meanwhile` runs between reading and noting them."""
    assert not is_behind(edge, server), "the server would refuse the delta"
    base = server.clock
    delta = read(edge, base)
    meanwhile()
    edge.store.replay.note_sent(BUCKET, delta.parts, base, delta.target)
    server.store.applier.apply(BUCKET, decoded(edge, server, delta), delta.target, {}, 0)


def refetch(edge: Machine, server: Machine, by_snapshot: bool = False) -> ApplyResult:
    """Replace the edge's bucket by the server's, with its unsent writes."""
    store, base = edge.store, {}
    store.replay.begin(BUCKET)
    store.staging.drop(BUCKET)
    if by_snapshot:
        base, after = server.clock, None
        while after != b"":
            part, after = server.store.deltas.scan(BUCKET, after or b"", CHUNK)
            store.staging.add(BUCKET, base, store.applier.decode(BUCKET, part) if part.count else None, after)
    delta = read(server, base)
    staged = decoded(server, edge, delta)
    return store.installer.replace(BUCKET, staged, delta.target, delta.floor, delta.stamp_floor, delta.synced)


def sync(edge: Machine, server: Machine, by_snapshot: bool = False) -> None:
    """Exchange everything, with a replay if the edge needs one."""
    if edge.store.resync.is_pending(BUCKET) or is_behind(edge, server):
        refetch(edge, server, by_snapshot)
    send(edge, server)
    gossip(server, edge)
    edge.store.replay.note_acknowledged(BUCKET, server.clock)


def agree(*machines: Machine) -> bool:
    """Return whether the machines have the same live rows."""
    return len({machine.store.buckets.digest() for machine in machines}) == 1
