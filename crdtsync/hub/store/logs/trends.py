"""The hub's last week in steps of 15 minutes: what each flow has done, and how full slots, disks and ranges were.

Only the main hub on the node that merges writes it, and it includes the partitions.  A step has a row of levels exactly
if a hub has run in it.  A flow that had neither work nor a backlog is left out of a step.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Literal, NamedTuple

from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.store.state import State

LEVELS = "trends/levels/"  # + step
FLOWS = "trends/flows/"  # + step/number
STEP = 900  # s
KEPT_SECONDS = 8 * 86_400 + 4 * 3600  # so that the last day can be compared with the same day a week before
FLOWS_IN_ROW = 50  # with FIELDS_MAX, it keeps a row below the store's limit
FIELDS_MAX = 200  # of a flow


class FlowStep(Struct, array_like=True):
    """One direction of a flow in one step.  It is stored as a list of its fields, so only append."""

    flow: str
    direction: Literal["in", "out"]
    count: int = 0  # events read, or writes made
    errors: int = 0
    changes: int = 0  # the events that have changed a record, apart from backfills
    busy_minutes: int = 0  # that have had such a change
    latency: dict[int, int] = {}  # `Histogram.narrow`
    lag: int = 0  # the highest that was seen, like the next
    lag_seconds: float = 0
    sampled: int = 0  # of the records that it has changed
    filled: dict[str, int] = {}  # by field, how many of those had a value


class Level(NamedTuple):
    used: int
    limit: int | None
    peak: int = 0  # of the later readings in the step, if that was clearly higher

    @property
    def highest(self) -> int:
        return max(self.used, self.peak)


class Levels(Struct, array_like=True):
    """The gauges, when they were first read in a step."""

    time: float
    by_key: dict[str, Level]


_decode_flows = codec.decoder(list[FlowStep])
_decode_levels = codec.decoder(Levels)


def step_of(time: float) -> int:
    """Return the start of the step, in seconds since 1970."""
    return int(time // STEP) * STEP


def _name(start: int) -> str:
    return f"{max(start, 0) // STEP:08x}"


def _start_of(key: str) -> int:
    return int(key.split("/")[2], 16) * STEP


def load_levels(store: State, start: int) -> Levels | None:
    return store.logs.load(LEVELS + _name(start), _decode_levels)


def save_levels(store: State, levels: Levels) -> None:
    store.logs.put(LEVELS + _name(step_of(levels.time)), levels)


def load_flows(store: State, start: int) -> list[FlowStep]:
    return [each for row in store.logs.bucket.items(f"{FLOWS}{_name(start)}/") for each in _decode_flows(row.value)]


def save_flows(store: State, start: int, flows: Iterable[FlowStep]) -> None:
    """Call it with at least the flows that the step has already."""
    rows = enumerate(chunks(flows, FLOWS_IN_ROW))
    store.logs.put_packed({f"{FLOWS}{_name(start)}/{number:04x}": codec.pack(some) for number, some in rows})


def all_levels(store: State, since: int) -> Iterator[tuple[int, Levels]]:
    """Yield them with the starts of their steps, oldest first."""
    rows = store.logs.bucket.items(LEVELS)
    return ((start, _decode_levels(row.value)) for row in rows if (start := _start_of(row.key)) >= since)


def all_flows(store: State, since: int) -> Iterator[tuple[int, FlowStep]]:
    """Yield them with the starts of their steps, oldest first."""
    for row in store.logs.bucket.items(FLOWS):
        if (start := _start_of(row.key)) >= since:
            yield from ((start, each) for each in _decode_flows(row.value))


def recorded_steps(store: State) -> list[int]:
    """Return the starts of those in which a hub has run, oldest first."""
    return [_start_of(key) for key in store.logs.bucket.keys(LEVELS)]


def trim(store: State, now: float) -> None:
    keys = [key for prefix in (FLOWS, LEVELS) for key in store.logs.bucket.keys(prefix)]
    store.logs.delete_all(key for key in keys if _start_of(key) < now - KEPT_SECONDS)
