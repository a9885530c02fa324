"""The log of received events, and the ids by which repeats are recognised.

One row holds the entries of a page, because rows are what the store charges for.  Keys sort newest first.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import compress

from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks, packed_to_fit
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

DAY = 86_400
END_OF_TIME = 1 << 52  # microseconds
ROW_BYTES = 300_000
PAYLOAD_BYTES_MAX = 200_000


class Entry(Struct, array_like=True, gc=False):
    id: str
    type: str
    time: float
    status: str  # an outcome of `stats.Totals`
    checksum: str
    correlation: str
    records: list[str]  # such as "product:A-1"
    payload: bytes | str | None  # the packed data; sealed if the system has personal data; None if it is not kept


def logged_at(key: str) -> float:
    """When the page with this key was written."""
    return (END_OF_TIME - int(key.removeprefix(state.EVENTS)[:13], 16)) / 1e6


class EventLog:
    def __init__(self, store: State, ids_kept: float = 2 * DAY) -> None:
        self._clock = store.clock
        self._logs, self._days = store.logs, math.ceil(ids_kept / DAY)

    def seen(self, system: str, ids: list[str]) -> set[str]:
        """Those of the ids that are remembered."""
        names, today, found = [state.digest(system, id) for id in ids], int(self._clock.time() // DAY), set[str]()
        for age in range(self._days + 1 if ids else 0):
            found.update(compress(ids, self._logs.packed(f"{state.EVENT_IDS}{today - age}/", names)))
        return found

    def append(self, system: str, received: float, entries: list[bytes], ids: list[str]) -> None:
        """Log packed entries and remember ids.  Call it after the events' effects are stored."""
        prefix = f"{state.EVENT_IDS}{int(self._clock.time() // DAY)}/"
        for keys in chunks((prefix + state.digest(system, id) for id in ids), 5000):
            self._logs.bucket.set_many(keys, [True] * len(keys))

        def page(some: Sequence[bytes]) -> bytes:
            return codec.pack_list([codec.pack(system), codec.pack(received), codec.pack_list(some)])

        for some, packed in packed_to_fit(entries, page, ROW_BYTES) if entries else ():
            stamp = END_OF_TIME - int(self._clock.time() * 1e6)
            key = f"{state.EVENTS}{stamp:013x}-{self._clock.unique_id()[13:]}-{len(some)}"
            self._logs.bucket.lwwregister(key).set(packed)

    def pages(self) -> Iterator[tuple[str, str, float, list[Entry]]]:
        """(key, system, time received, entries), newest first."""
        for name, (system, received, entries) in self._logs.items(state.EVENTS):
            yield state.EVENTS + name, system, received, [Entry(*entry) for entry in entries]

    def erase(self, record: str) -> None:
        """Remove the payloads of the events about a record."""
        for key, system, received, entries in self.pages():
            if any(record in entry.records and entry.payload for entry in entries):
                kept = [replace(one, payload=None, checksum="") if record in one.records else one for one in entries]
                self._logs.put(key, [system, received, kept])

    def trim(self, age: float, most: int) -> None:
        """Remove entries older than `age` seconds or beyond the newest `most`, and ids past their time."""
        oldest, count, old = END_OF_TIME - (self._clock.time() - age) * 1e6, 0, []
        for key in self._logs.bucket.keys(state.EVENTS):
            stamp, _, size = key.removeprefix(state.EVENTS).split("-")
            if count >= most or int(stamp, 16) > oldest:
                old.append(key)
            count += int(size)
        self._logs.delete_all(old)
        first_day = int(self._clock.time() // DAY) - self._days
        while (first := next(iter(self._logs.bucket.keys(state.EVENT_IDS)), None)) is not None:
            day = first.split("/")[1]
            if int(day) >= first_day:
                break
            self._logs.delete_all(self._logs.bucket.keys(f"{state.EVENT_IDS}{day}/"))
