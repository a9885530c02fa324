"""Reachable row states: replicas with exact version vectors write one object, exchange full state and run GC.

Each replica keeps its rows twice: encoded by the kernels under test, and as rows of the reference model, keyed by
64-bit actor id. The two must agree after every step.
"""

from __future__ import annotations

from typing import Any

from hypothesis import strategies as st

from crdtsync import kernels
from crdtsync.clocks.vector import Clock, covers, join
from crdtsync.kernels import CELL, LATEST, PRESENCE, VALUES
from crdtsync.rows.images import decode
from tests.system.model import rows as model

KINDS = (PRESENCE, VALUES, LATEST, CELL)
TYPE = {PRESENCE: model.SET, VALUES: model.VALUES, LATEST: model.LATEST, CELL: model.CELL}
TAIL_OF = {PRESENCE: b"o\x01", VALUES: b"v", LATEST: b"l", CELL: b"p"}
# Neither ascending nor descending, so that the order of local indexes and the order of ids differ.
IDS = [7 * 2**60, 3, 2**64 - 1, 2**33, 1, 2**40, 5 * 2**60, 2**20] + [2**50 - 97 * n for n in range(200)]
PAYLOADS = (b"\x01", b"\x02", b"", b"x" * 130)

ACTIONS = ("write", "write", "write", "remove", "send", "send", "send", "collect", "restart")
Step = tuple[str, int, int, int]


def steps(most: int = 25) -> st.SearchStrategy[list[Step]]:
    """Return a strategy for histories over three replicas. A step is (action, replica, other replica, number)."""
    replica = st.integers(0, 2)
    return st.lists(st.tuples(st.sampled_from(ACTIONS), replica, replica, st.integers(0, 5)), max_size=most)


def row_key(kind: int, owner: int = 0) -> bytes:
    """Return the row key of the object under test. For a counter, it is the key of the cell of `owner`."""
    return b"k\0" + TAIL_OF[kind] + (owner.to_bytes(4, "big") if kind == CELL else b"")


class Replica:
    """Encoded rows, the matching model rows, and the version vector that is exact for both."""

    def __init__(self, actor: int) -> None:
        self.actor = actor
        self.clock: Clock = {}
        self.stamp_floor = 0
        self.images: dict[bytes, bytes] = {}
        self.rows: dict[bytes, model.Row] = {}

    def ids_clock(self) -> Clock:
        return {IDS[actor]: seq for actor, seq in self.clock.items()}


class History:
    """Three replicas, one object, one kind of row."""

    def __init__(self, kind: int) -> None:
        self.kind = kind
        self.replicas = [Replica(actor) for actor in range(3)]
        self.actors = 3
        self.states: dict[bytes, list[bytes]] = {}  # every encoding that each row has had on any replica
        self.updates: list[tuple[bytes, bytes]] = []  # (before, after) of local operations

    def play(self, steps: list[Step]) -> History:
        for action, number, other, value in steps:
            replica = self.replicas[number]
            if action == "write":
                self.write(replica, value)
            elif action == "remove":
                self.remove(replica)
            elif action == "send" and number != other:
                self.send(replica, self.replicas[other])
            elif action == "collect":
                self.collect(replica)
            elif action == "restart":
                replica.actor, self.actors = self.actors, self.actors + 1
        return self

    def heal(self) -> None:
        """Exchange state until all replicas have converged."""
        for _ in range(2):
            for source in self.replicas:
                for target in self.replicas:
                    self.send(source, target)

    # ---- local operations ----

    def event(self, replica: Replica) -> tuple[int, int]:
        seq = replica.clock[replica.actor] = replica.clock.get(replica.actor, 0) + 1
        return replica.actor, seq

    def write(self, replica: Replica, value: int) -> None:
        """Add, set or count by `value`."""
        actor, seq = self.event(replica)
        key, dot = row_key(self.kind, actor), (IDS[actor], seq)
        image, row = replica.images.get(key), replica.rows.get(key)
        body: Any
        if self.kind == PRESENCE:
            new, body = kernels.presence_add(image, actor, seq), {dot: None}
        elif self.kind == VALUES:
            payload = PAYLOADS[value % len(PAYLOADS)]
            new, body = kernels.values_set(image, actor, seq, payload), {dot: payload}
        elif self.kind == LATEST:
            stamp, payload = self.stamp(replica, key, value), PAYLOADS[value % len(PAYLOADS)]
            new, body = kernels.latest_set(image, actor, seq, stamp, payload), (stamp, *dot, payload)
        else:
            up, down = (value, 0) if value < 4 else (0, value)
            start, _, p, n, *base = row.body if row else (seq, 0, 0, 0, 0, 0, 0)
            new, body = kernels.cell_add(image, actor, seq, up, down), (start, seq, p + up, n + down, *base)
        self.put(replica, key, new, (row or model.Row(TYPE[self.kind], {}, {})).touched(*dot, body))

    def remove(self, replica: Replica) -> None:
        """Remove, clear, delete or reset what is visible."""
        for key, image in list(replica.images.items()):
            if kernels.row_dead(image):
                continue
            actor, seq = self.event(replica)
            row, dot = replica.rows[key], (IDS[actor], seq)
            body: Any = {}
            if self.kind == PRESENCE:
                new = kernels.presence_remove(image, actor, seq)
            elif self.kind == VALUES:
                new = kernels.values_set(image, actor, seq, None)
            elif self.kind == LATEST:
                stamp = self.stamp(replica, key, 0)
                new, body = kernels.latest_set(image, actor, seq, stamp, None), (stamp, *dot, None)
            else:
                new = kernels.cell_reset(image, actor, seq)
                start, cell_seq, p, n, *_ = row.body
                cell_seq = seq if key == row_key(CELL, actor) else cell_seq
                body = (start, cell_seq, p, n, cell_seq, p, n)
            self.put(replica, key, new, row.touched(*dot, body))

    def stamp(self, replica: Replica, key: bytes, time: int) -> int:
        """Return a timestamp from a clock that barely advances, so that timestamps often tie."""
        row = replica.rows.get(key)
        return max(time, replica.stamp_floor + 1, row.body[0] + 1 if row else 0)

    def put(self, replica: Replica, key: bytes, image: bytes, row: model.Row) -> None:
        assert self.as_model(image) == row
        if key in replica.images:
            self.updates.append((replica.images[key], image))
        self.states.setdefault(key, []).append(image)
        replica.images[key], replica.rows[key] = image, row

    # ---- replication and garbage collection ----

    def send(self, source: Replica, target: Replica) -> None:
        """Send the full state: all rows and the version vector, atomically."""
        ids_clock = target.ids_clock()
        for key, image in source.images.items():
            current = target.images.get(key)
            joined = kernels.row_join(current, image, target.clock, IDS)
            model_key = ("k", TYPE[self.kind], IDS[kernels.row_cell(image)[0]] if self.kind == CELL else "")
            expected = model.merge(model_key, target.rows.get(key), source.rows[key], ids_clock)
            if joined is None:
                # The model also returns a row when the join changes nothing.
                assert expected is None or (current is not None and self.as_model(current) == expected)
                continue
            assert joined != current
            assert expected is not None and self.as_model(joined) == expected
            target.images[key], target.rows[key] = joined, expected
            self.states.setdefault(key, []).append(joined)
        target.clock = join(target.clock, source.clock)
        target.stamp_floor = max(target.stamp_floor, source.stamp_floor)

    def collect(self, replica: Replica) -> None:
        """Drop tombstones that every replica has seen, once this replica covers all their version vectors."""
        clocks = [other.clock for other in self.replicas]
        if not all(covers(replica.clock, clock) for clock in clocks):
            return
        for key, image in list(replica.images.items()):
            if kernels.row_dead(image) and all(kernels.row_covered(image, clock) for clock in clocks):
                if self.kind == LATEST:
                    replica.stamp_floor = max(replica.stamp_floor, kernels.row_latest(image)[0])
                del replica.images[key], replica.rows[key]

    # ---- comparison with the model ----

    def as_model(self, image: bytes) -> model.Row:
        """Decode an encoded row with the kernels and return it as a model row."""
        ctx = {IDS[actor]: seq for actor, seq in kernels.row_context(image)}
        body: Any
        if self.kind == PRESENCE:
            body = {(IDS[actor], seq): None for actor, seq in kernels.row_live_dots(image)}
        elif self.kind == VALUES:
            body = values_body(image)
            assert sorted(body.values()) == kernels.row_payloads(image)
        elif self.kind == LATEST:
            stamp, actor, seq, payload, _ = kernels.row_latest(image)
            body = (stamp, IDS[actor], seq, payload)
        else:
            body = kernels.row_cell(image)[1:]
        row = model.Row(TYPE[kernels.row_kind(image)], ctx, body)
        assert kernels.row_dead(image) == row.dead()
        assert {(IDS[a], s) for a, s in kernels.row_log_dots(image)} == set(row.log_dots().items())
        return row

    def digest(self, replica: Replica) -> int:
        return int(kernels.rows_digest(list(replica.images.items())))


def values_body(image: bytes) -> dict[tuple[int, int], bytes]:
    """Return the live dots of a VALUES row with their payloads. No kernel returns both together."""
    return {(IDS[actor], seq): payload for actor, (seq, payload) in decode(image).live.items()}
