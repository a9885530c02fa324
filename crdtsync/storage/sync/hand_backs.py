"""Hand-backs: an edge node returns events that all servers have lost, although it has collected tombstones among them.

The edge node writes the lost deletions again for the rows of one server's state (`lost_deletions`). A replica that has
more of the lost events than that state may hold other deleted rows, and can no longer learn of their deletion. It must
replace its copy, as if it were behind a GC horizon. So each hand-back is announced by two rows:

    horizon    the part of the edge node's GC horizon that the server lacked
    compared   the server's version vector for the same actors

Both are deleted registers with the vector as their causal context. Every version can store them, no read returns them,
and collecting them raises the real GC horizon, which then takes over. docs/design/restores.md gives the rules.

Until then, a server reports the hand-back to its other devices as its horizon, and drops pages that it staged earlier.
It refuses a hand-back if it, or a linked member, has got more of the lost events since. The device makes a new one.
A feed position beyond `compared` and short of `horizon` is too old. The feed reports the counters of a fold that is
handed back, unlike those of other folds, because it may be all that is left of lost increments.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from crdtsync.clocks.vector import Clock, covers, join
from crdtsync.datatypes import lwwregister
from crdtsync.kernels import LATEST, row_context, row_dead, row_kind, row_latest
from crdtsync.rows.packed import Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.core import Core
from crdtsync.storage.sync.snapshot_staging import SnapshotStaging
from crdtsync.storage.sync.validate import ValidatedChunk

PREFIX, AFTER_PREFIX = b"\x01hand-back\x01", b"\x01hand-back\x02"  # a random id and one of the two endings follow
HORIZON, COMPARED = b":horizon\0" + lwwregister.CODE, b":compared\0" + lwwregister.CODE
ROWS_MAX = 10_000


class HandBack(NamedTuple):
    """The content of one pair of rows. Vectors are {actor id: seq}."""

    event: Clock  # the last event of the pair
    horizon: Clock
    compared: Clock

    def misses(self, clock: Clock) -> bool:
        """Return whether a replica with this complete vector has lost events that the hand-back did not compare."""
        lost = self.horizon.items()
        return any(min(clock.get(actor, 0), seq) > self.compared.get(actor, 0) for actor, seq in lost)


def hand_backs_among(rows: Iterable[Row], ids: Sequence[int]) -> list[HandBack]:
    """Return the complete pairs among rows whose actors are indexes of `ids`."""
    found = {key: image for key, image in rows if key.startswith(PREFIX) and _is_deleted_register(image)}
    pairs = []
    for key, image in found.items():
        other = found.get(key.removesuffix(HORIZON) + COMPARED)
        if other is not None:
            _, actor, seq, _, _ = row_latest(other)
            horizon, compared = ({ids[a]: s for a, s in row_context(one) if a != actor} for one in (image, other))
            pairs.append(HandBack({ids[actor]: seq}, horizon, compared))
    return pairs


def lost_horizon_in(rows: Iterable[Row]) -> Clock:
    """Return the events, by actor index, among which the hand-backs in these rows may lack deletions."""
    horizon: Clock = {}
    for key, image in rows:
        if key.startswith(PREFIX) and key.endswith(HORIZON) and _is_deleted_register(image):
            author = row_latest(image)[1]
            horizon = join(horizon, {actor: seq for actor, seq in row_context(image) if actor != author})
    return horizon


def _is_deleted_register(image: bytes) -> bool:
    return row_kind(image) == LATEST and row_dead(image)


class HandBacks:
    """Decides which states may be joined while a hand-back's rows exist. Vectors are {actor id: seq}."""

    def __init__(self, core: Core, catalog: Catalog, staging: SnapshotStaging) -> None:
        self._core, self._catalog, self._staging = core, catalog, staging
        self._cached: dict[str, tuple[tuple[int, int], list[HandBack]]] = {}

    def stored(self, held: Bucket) -> list[HandBack]:
        """Read the hand-backs in a bucket's rows."""
        return hand_backs_among(held.scan(PREFIX, b"", ROWS_MAX, skip_damaged=True), self._core.actors.ids)

    def _held(self, bucket: str) -> list[HandBack]:
        """Return a bucket's hand-backs. Each has a new actor, so the rows are read only when one has appeared."""
        held = self._core.named.get(bucket)
        if held is None:
            self._cached.pop(bucket, None)
            return []
        version, cached = (id(held), len(held.clock)), self._cached.get(bucket)
        if cached is None or cached[0] != version:
            cached = self._cached[bucket] = version, self.stored(held)
        return cached[1]

    def _arriving(self, bucket: str, staged: Sequence[ValidatedChunk]) -> list[HandBack]:
        """Return the hand-backs that a delta and the staged snapshot bring. A pair may span two chunks."""
        ids: dict[int, int] = {}
        rows: list[Row] = []
        chunks = [c for c in staged if not c.ascending or (c.first < AFTER_PREFIX and c.final >= PREFIX)]
        for chunk in chunks:
            for actor in chunk.actors:
                ids.setdefault(actor, len(ids))
        for chunk in chunks:
            rows += [row for row in chunk.local(ids) if row[0].startswith(PREFIX)]
        hidden = self._staging.hidden(bucket)
        found = hand_backs_among(rows, list(ids)) + ([] if hidden is None else self.stored(hidden))
        return [one for one in found if not self._catalog.has(bucket, one.event)]

    def raised(self, bucket: str, floor: Clock) -> Clock:
        """Return a GC horizon as it will be once the bucket's hand-backs are collected."""
        with self._core.lock:
            held = self._held(bucket)
            return self._catalog.shorten(bucket, _raised(floor, held)) if held else floor

    def may_lack_rows(self, bucket: str, actor: int, after: int) -> bool:
        """Return whether a hand-back has brought an actor's events beyond `after` without all of their tombstones."""
        return any(after < one.horizon.get(actor, 0) for one in self._held(bucket))

    def is_missed(self, bucket: str, staged: Sequence[ValidatedChunk], clock: Clock | None = None) -> bool:
        """Return whether a delta brings a hand-back that this replica, or one with the vector `clock`, cannot take."""
        catalog = self._catalog
        with self._core.lock:
            arriving = self._arriving(bucket, staged)
            if not arriving:
                return False
            if clock is not None:
                return _any_misses(arriving, catalog.expand(bucket, clock, None, staged), {})
            horizon = catalog.expand(bucket, _raised(catalog.floor(bucket), self._held(bucket)))
            return _any_misses(arriving, catalog.complete_clock(bucket), horizon)

    def is_later(self, bucket: str, staged: Sequence[ValidatedChunk], clock: Clock) -> bool:
        """Return whether a delta brings a hand-back that the vector `clock` does not cover."""
        with self._core.lock:
            arriving = self._arriving(bucket, staged)
            complete = self._catalog.expand(bucket, clock, None, staged) if arriving else clock
            return not all(covers(complete, one.event) for one in arriving)

    def excludes(self, bucket: str, clock: Clock, floor: Clock, staged: Sequence[ValidatedChunk] = ()) -> bool:
        """Return whether a replica with these vectors cannot take a hand-back that is here. `staged` is its delta."""
        catalog = self._catalog
        with self._core.lock:
            held = self._held(bucket)
            if not held:
                return False
            complete = catalog.expand(bucket, clock, None, staged)
            theirs = [one for one in held if covers(complete, one.event)]
            if len(theirs) == len(held):
                return False
            horizon = _raised(floor, theirs + self._arriving(bucket, staged))
            return _any_misses(held, complete, catalog.expand(bucket, horizon, None, staged))


def _raised(floor: Clock, hand_backs: list[HandBack]) -> Clock:
    for one in hand_backs:
        floor = join(floor, one.horizon | one.event)
    return floor


def _any_misses(hand_backs: list[HandBack], clock: Clock, horizon: Clock) -> bool:
    """RULE: a replica whose own horizon covers the lost events has no row that they deleted."""
    unknown = (one for one in hand_backs if not covers(clock, one.event))
    return any(one.misses(clock) and not covers(horizon, one.horizon) for one in unknown)
