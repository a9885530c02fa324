"""The caller's side of a key's lock, with which `edit` and `replace` take turns. `node/locks.py` is the node's side.

A *caller* is a thread, or a task of an asyncio client. It never waits for itself: the calls that it nests, and the
tasks that use a blocking store on its thread, share its turn.

Only the first few callers of a process that wait for a key ask the node. Hundreds would keep it too busy to serve the
one whose turn it is.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from itertools import count
from typing import TYPE_CHECKING, Any

from crdtsync.errors import KeyLocked
from crdtsync.handles.batches import CURRENT, Batch, BatchWriter
from crdtsync.rows import values
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb

if TYPE_CHECKING:
    from crdtsync.handles.base import Operation

ASKING_MAX = 4  # callers of one process that ask the node for one key
PAUSE_FOR_TURN = 0.001  # s that any other waits before it looks again, for each place that it must move up


@dataclass(slots=True)
class _Caller:
    owner: str  # its name at the node. A new one for each run of turns makes late requests harmless
    turns: dict[tuple[str, str], Turn] = field(default_factory=dict)


# The parts of an owner's name. Asking the system for random bytes each time would hand the GIL to another thread.
_PROGRAM, _RUNS = os.urandom(8).hex(), count()
_CALLERS: dict[tuple[Hashable, BatchWriter], _Caller] = {}  # those that have a turn; each changes only its own entry
_QueueName = tuple[int, BatchWriter, tuple[str, str]]  # a process, a store, and a bucket with a key
_QUEUES: dict[_QueueName, list[Turn]] = {}  # a race between threads can split one, which only lets more ask


class Turn:
    """One caller's use of one key, from its first `edit` or `replace` until the last has ended with its batch."""

    __slots__ = ("_caller", "_key", "_queue", "is_locked", "owner", "saves", "unapplied", "users")

    def __init__(self, caller: tuple[Hashable, BatchWriter], key: tuple[str, str], owner: str) -> None:
        self._caller, self._key, self.owner = caller, key, owner
        self.users = self.saves = 0
        self.is_locked = False  # whether the node may have its lock, or its place in the queue
        self.unapplied: Batch | None = None  # the last batch that a save has joined
        self._queue: tuple[_QueueName, list[Turn]] | None = None  # the item of `_QUEUES` in which it waits

    @staticmethod
    def join(caller: Hashable, writer: BatchWriter, bucket: str, key: str) -> Turn:
        """Return the caller's turn, with one more user."""
        if (known := _CALLERS.get((caller, writer))) is None:
            known = _CALLERS[caller, writer] = _Caller(f"{_PROGRAM}.{os.getpid():x}.{next(_RUNS):x}")
        if (turn := known.turns.get((bucket, key))) is None:
            turn = known.turns[bucket, key] = Turn((caller, writer), (bucket, key), known.owner)
        turn.users += 1
        return turn

    def wait_in_process(self) -> None:
        """Queue up, and raise KeyLocked until this caller may ask the node for the lock."""
        if self._queue is None:
            name = os.getpid(), self._caller[1], self._key
            self._queue = name, _QUEUES.setdefault(name, [])
            self._queue[1].append(self)
        places = self._queue[1].index(self) + 1 - ASKING_MAX
        # The node must hear from the owner of any lock, to find deadlocks.
        if places > 0 and not any(each.is_locked for each in _CALLERS[self._caller].turns.values()):
            raise KeyLocked(f"Other writers are editing {self._key[1]!r}.").retry_after(PAUSE_FOR_TURN * places)

    def stop_waiting(self) -> None:
        """Undo `wait_in_process`."""
        if self._queue is not None:
            (name, queue), self._queue = self._queue, None
            queue.remove(self)
            if not queue:
                _QUEUES.pop(name, None)

    def leave(self) -> bool:
        """Undo `join`, and return whether the key must be unlocked at the node."""
        self.stop_waiting()
        self.users -= 1
        if self.users:
            return False
        turns = _CALLERS[self._caller].turns
        del turns[self._key]
        if not turns:
            del _CALLERS[self._caller]
        return self.is_locked

    def end(self, leaving: Callable[[], Any]) -> Any:
        """Return the result of `leaving`, or None if it must wait for the end of a batch that has a save."""
        if self.unapplied is None or self.unapplied is not self.open_batch():
            return leaving()
        return self.unapplied.at_end(leaving)

    def open_batch(self) -> Batch | None:
        """Return the batch that a write would join."""
        current = CURRENT.get()
        return None if current is None else current.of(self._caller[1])

    def condition(self, verb: Verb, place: Place) -> Operation:
        """Return an operation of `datatypes/conditions.py` on the lock."""
        return verb, place, values.pack_text(self.owner)
