"""The fast path for single writes. The pure version always defers to the slow path, a transaction.

The compiled version adds the following, none of which callers can observe:

- A single-row operation runs in one call under the store's lock: find the row, allocate the dot, change the row, append
  it to the WAL, and install it in the memtable. Anything unusual takes the slow path, which also raises errors.
- Two consecutive writes to a counter's cell open a *run* in the WAL (see wal_tail.py). Further steps are written into
  the run without the lock until a thread takes the lock, which first installs them in the memtable. The GIL is enough
  for this: it is held from checking the lock to writing the step's last byte, so a step happens entirely before or
  after anything done under the lock.
- Such a step needs no notification. The write that opened the run woke the flusher and the engine, and neither has
  taken the lock since, or the run would be closed. Both will therefore find the steps.
- After a step that opened no run, steps of the bucket's other counters need no lock either, for the same reasons. Each
  appends an ordinary record. The cell must be in the active memtable, and no listener may want it.
"""

from __future__ import annotations

import queue
import threading
import time
from contextlib import suppress
from typing import Any

from crdtsync.kernels.pure.feed import PrefixFilter
from crdtsync.kernels.pure.state import HandleState, PlaceState
from crdtsync.kernels.pure.wal_tail import WalTail

# How an operation writes its single row: not on the fast path; a counter's cell (increments only, or both directions);
# a set element; or the object's only row (a presence row, an LWW value, a multi-value row).
SLOW_PATH, BY_GROWTH, BY_STEP, BY_ELEMENT, BY_PRESENCE, BY_VALUE, BY_VALUES = range(7)


def wall_ms() -> int:
    """Return the system time in milliseconds since 1970. The compiled writer reads this clock directly."""
    return time.time_ns() // 1_000_000


class Signal:
    """An event for a single thread that waits, clears it, and then checks for all pending work.

    `up` approximates whether it is set. It may be False while the event is set, which only causes a redundant `set`. It
    is True on a cleared event only for work that arrived before `clear` returned, which the waiter checks for next.

    threading.Event is unsuitable: ^C during its `set` can leave its internal lock held, and the next call then hangs.
    """

    def __init__(self) -> None:
        self.up = False
        self._raised: queue.SimpleQueue[None] = queue.SimpleQueue()  # non-empty while the event is set

    def set(self) -> None:
        """Wake the waiting thread."""
        self.up = True
        self._raised.put(None)

    def clear(self) -> None:
        """Reset the event."""
        while not self._raised.empty():
            self._raised.get()
        self.up = False

    def wait(self, timeout: float | None = None) -> None:
        """Block until the event is set, or for `timeout` seconds."""
        with suppress(queue.Empty):
            self._raised.put(self._raised.get(True, timeout))


class Writer:
    """The write state of one open store, and its lock."""

    def __init__(self, core: Any, dirty_max: int, batch_max: int, value_max: int, each: bool) -> None:
        """`core` is the store, the limits are in bytes, and `each` means that every write waits for the disk."""
        self.core = core
        self.engine: Any = None  # its `state` decides, under the lock, whether a write may go ahead
        self.batches: Any = None  # context variable: the open batch
        self.batch_owner: Any = None  # the `writer` of the batches that belong to this store
        self.seek: Any = None  # looks up a value in the row table's current snapshot; None until first needed
        self.after_write: Any = None  # optional callback that runs after a write
        self.load: Any = None  # decodes the payloads that the read fast path cannot
        self.guard: Any = None  # `guard(row keys, images)` raises to refuse a write; None: every write is allowed
        self.admits: Any = None  # `admits(bucket, writes)`: whether the fast paths may use a bucket; None: all
        # The rows that the change feed wants, set while it listens. If it is the only listener, the fast path skips
        # the notification of other rows.
        self.interest: PrefixFilter | None = None
        self.refuses_writes = False  # writes are refused; the slow path raises the reason
        self.tail: WalTail | None = None
        self.own = -1  # this incarnation's actor index; -1 before its first write
        self.dirty = 0  # approximate bytes waiting for a checkpoint
        self.dirty_max = dirty_max  # from this many on, writes take the slow path, which delays them
        self.syncing = False  # the WAL is being synced, outside the lock
        self.lock: Any = threading.RLock()

    def write(self, name: str, verb: Any, place: PlaceState, argument: Any) -> int:
        """Run an operation in the bucket `name`. Returns its WAL record number, or 0 if the slow path is needed."""
        return 0

    def write_all(self, name: str, operations: list[Any]) -> int:
        """Like `write`, for an atomic list of operations (see drafts.py). Returns -1 if they changed nothing."""
        return 0

    def sync(self) -> bool:
        """Make all records durable like `Core.flush`. Returns False, having done nothing, if the slow path is needed.

        The fast path applies if no other thread is syncing and the segment has been synced before, because a segment's
        first sync must also cover the earlier segments. Raises JournalFailed.
        """
        return False


class GCounterBase(HandleState):
    """Base class of counter handles whose increments can take the fast path."""

    __slots__ = ()

    def increment(self, n: int = 1) -> None:
        """Add `n`, whose magnitude may be up to 2^63 - 1. 0 changes nothing, and a gcounter rejects negative steps.

        A node's increments can total 2^63 - 1, and so can its decrements. A reset frees that capacity only once the
        node's cell is garbage-collected, which requires that every member has the reset and that this node has added
        nothing since. Raises NegativeStep, CounterOverflow or InvalidValue.
        """
        self._increment(n)

    def _increment(self, n: int) -> None:
        raise NotImplementedError


class PNCounterBase(GCounterBase):
    """Base class of counter handles whose increments and decrements can take the fast path."""

    __slots__ = ()

    def decrement(self, n: int = 1) -> None:
        """Subtract `n`. Limits and errors are those of `increment`."""
        self._decrement(n)

    def _decrement(self, n: int) -> None:
        raise NotImplementedError
