"""Reads the hub's rows in bulk, and puts times into the form that operators get."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from operator import itemgetter
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from crdtsync.hub.kit.batching import chunks as chunks
from crdtsync.hub.kit.waiting import looks
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.support.clock import Clock

if TYPE_CHECKING:
    from crdtsync import Bucket, Item

Row = dict[str, Any]  # of a result, ready for JSON

ABSENT = SimpleNamespace(value=None)  # in place of a register
YEAR_10000 = 253_402_300_800


def instant(seconds: float | None) -> str | None:
    """ISO 8601 in UTC.  None for a value without a time, such as one that a backfill found."""
    if seconds is None or not 0 < seconds < YEAR_10000:
        return None
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def record_keys(store: State, entity: str) -> Iterator[str]:
    """Yield the key of every record that the hub has merged, deleted ones included."""
    prefix = state.merged_prefix(entity)
    return map(itemgetter(slice(len(prefix), None)), store.bucket.keys(prefix))


def is_key(text: str) -> bool:
    """Whether a record, a conflict or a dead letter can have this key."""
    return 0 < len(text.encode(errors="replace")) <= state.KEY_BYTES_MAX and "\0" not in text


def backlog(store: State, queue: str, until: str = "~") -> tuple[int, float | None]:
    """(depth, time of the oldest entry) of a queue, or of its entries from before the `Clock.unique_id` `until`."""
    prefix = f"{state.QUEUES}{queue}/"
    names = [name for key in store.logs.bucket.keys(prefix) if (name := key[len(prefix) :]) < until]
    return sum(int(name.rpartition("-")[2]) for name in names), int(names[0][:13], 16) / 1e6 if names else None


def wait_until(clock: Clock, condition: Callable[[], Any], deadline: float) -> bool:
    """Whether the condition came to hold before a time of `clock.monotonic`."""
    return any(condition() for _ in looks(deadline - clock.monotonic(), clock=clock))


class ListedBucket:
    """Stands in for a bucket.  It has listed some prefixes, so that asking about each flow costs no round trip."""

    def __init__(self, bucket: Bucket, with_values: tuple[str, ...], keys_only: tuple[str, ...] = ()) -> None:
        self._bucket, self._with_values, self._keys_only = bucket, with_values, keys_only
        self._items = {item.key: item for prefix in with_values for item in bucket.items(prefix)}
        self._keys = sorted([*self._items, *(key for prefix in keys_only for key in bucket.keys(prefix))])

    def __getattr__(self, name: str) -> Any:
        return getattr(self._bucket, name)

    def keys(self, prefix: str) -> Iterable[str]:
        if not prefix.startswith(self._with_values + self._keys_only):
            return self._bucket.keys(prefix)
        return self._keys[bisect_left(self._keys, prefix) : bisect_left(self._keys, prefix + "\U0010ffff")]

    def items(self, prefix: str, *, reverse: bool = False) -> Iterable[Item]:
        if reverse or not prefix.startswith(self._with_values):
            return self._bucket.items(prefix, reverse=reverse)
        return [self._items[key] for key in self.keys(prefix)]

    def lwwregister(self, key: str) -> Any:
        """Only for its `value`."""
        return self._items.get(key, ABSENT) if key.startswith(self._with_values) else self._bucket.lwwregister(key)
