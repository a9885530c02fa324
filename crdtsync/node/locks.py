"""The locks with which the callers of one node take turns to edit a key.

The rules:
- Nobody waits here. A refused caller gets KeyLocked and asks again, which keeps its place in the queue. So threads,
  tasks and clients all wait in the same way, and one that dies leaves the queue by itself.
- A lock lasts until it is released, but after `LEASE` the next caller may take it. Its former owner then gets Conflict.
- A conditional write that has not waited ends the locks of the keys that it changes, so no edit overwrites it.
- The locks are in memory, so a restart ends them all.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from crdtsync.datatypes.conditions import OWNER_MAX
from crdtsync.errors import Conflict, InvalidValue, KeyLocked
from crdtsync.kernels import key_fingerprint
from crdtsync.rows.keys import name_of
from crdtsync.support.clock import monotonic

if TYPE_CHECKING:
    from crdtsync.storage.store import Store

LEASE = 5.0  # s
PLACE_KEPT = 0.5  # s after which a caller that has not asked again loses its place
PAUSE_FOR_TURN, PAUSE_MAX = 0.0005, 0.1  # s between attempts: for each caller that is ahead, and at most
LOCKS_MAX = 100_000  # beyond this, the oldest ends
Key = tuple[str, str]  # a bucket, and a key in it


class _Lock(NamedTuple):
    owner: str
    since: float
    fingerprint: int | None  # of the key's rows at that time


@dataclass(slots=True)
class _Waiter:
    since: float
    asked: float = 0.0
    wants_lock: bool = False  # or else it has a batch, which is through in an instant
    keys: list[Key] = field(default_factory=list)  # a batch may be refused for one key after another


class Locks:
    """Thread-safe. It uses the store's lock, so the next owner reads what a batch that has released a key wrote."""

    def __init__(self, store: Store) -> None:
        self._mutex, self._writer = store.lock, store.core.writer
        self._locks: dict[Key, _Lock] = {}
        self._waiters: dict[str, _Waiter] = {}

    def acquire(self, key: Key, owner: str) -> None:
        """Lock a key, unless the owner has done so. Raises as `admit`."""
        with self._mutex:
            self.admit(key, owner, wants_lock=True)
            if key not in self._locks:
                self._locks[key] = _Lock(owner, monotonic(), key_fingerprint(self._writer, *key))
            if len(self._locks) > LOCKS_MAX:
                del self._locks[next(iter(self._locks))]

    def release(self, key: Key, owner: str) -> None:
        """End the owner's lock on a key, or its wait for one."""
        with self._mutex:
            self._waiters.pop(owner, None)
            if self._holds(key, owner):
                del self._locks[key]

    def overtake(self, bucket: str, rowkeys: Iterable[bytes], owners: Container[str] = ()) -> None:
        """End the locks on the keys of a conditional write's rows, except its own. Needs the store's lock."""
        for rowkey in rowkeys if self._locks else ():
            key = bucket, name_of(rowkey).decode(errors="replace")
            if key in self._locks and self._locks[key].owner not in owners:
                del self._locks[key]

    def check(self, key: Key, owner: str) -> None:
        """Raise Conflict unless the owner holds the lock. Needs the store's lock."""
        if not self._holds(key, owner):
            raise Conflict(
                f"The edit of {key[1]!r} has lost its turn: it took over {LEASE:g} s while another writer waited, a "
                "conditional write has changed the key, or the node has restarted.",
                hint="Repeat the edit, and do slow work before or after its block.",
            )

    def check_untouched(self, key: Key, owner: str) -> None:
        """Raise KeyError unless the key is certainly as it was when the owner locked it. Needs the store's lock."""
        then = self._locks[key].fingerprint if self._holds(key, owner) else None
        if then is None or then != key_fingerprint(self._writer, *key):
            raise KeyError(key[1])

    def admit(self, key: Key, owner: str, wants_lock: bool = False) -> None:
        """Return if it is the owner's turn. Needs the store's lock. Raises KeyLocked, and Conflict for a deadlock."""
        if len(owner) > OWNER_MAX:
            raise InvalidValue(f"The owner of a lock may have {OWNER_MAX} characters.", hint="Use a random id.")
        if self._waiters or key in self._locks:
            self._queue(key, owner, wants_lock, monotonic())

    def _holds(self, key: Key, owner: str) -> bool:
        return key in self._locks and self._locks[key].owner == owner

    def _queue(self, key: Key, owner: str, wants_lock: bool, now: float) -> None:
        waiters = self._waiters = {name: it for name, it in self._waiters.items() if now - it.asked < PLACE_KEPT}
        waiter = waiters.get(owner) or _Waiter(now)
        waiter.wants_lock = wants_lock
        if not self._holds(key, owner):
            ahead, lock = self._ahead(key, owner, waiter), self._locks.get(key)
            if ahead or (lock is not None and now - lock.since < LEASE):
                self._refuse_deadlock(key, owner)
                waiters[owner], waiter.asked = waiter, now
                waiter.keys += [] if key in waiter.keys else [key]
                pause = max(PAUSE_FOR_TURN * (1 + ahead), 0 if lock is None else (now - lock.since) / 10)
                raise KeyLocked(f"Other writers are editing {key[1]!r}.").retry_after(min(pause, PAUSE_MAX))
            self._locks.pop(key, None)
        if waiter.keys[:1] == [key]:  # a batch has passed its other keys before it comes to this one
            del waiters[owner]

    def _ahead(self, key: Key, owner: str, waiter: _Waiter) -> int:
        """Count those whose turn comes first. All keys have the same order, in which owners of other locks lead."""
        others = [(name, it) for name, it in self._waiters.items() if key in it.keys and name != owner]
        if not waiter.wants_lock:  # batches that waited for each other would never empty a long queue
            others = [(name, it) for name, it in others if it.wants_lock]
        owners = {lock.owner for lock in self._locks.values()} if others else set()
        rank = owner not in owners, waiter.since, owner
        return sum((name not in owners, it.since, name) < rank for name, it in others)

    def _refuse_deadlock(self, key: Key, owner: str) -> None:
        wanted = key
        for _ in range(len(self._waiters) + 1):
            if (lock := self._locks.get(wanted)) is not None and lock.owner == owner:
                self._waiters.pop(owner, None)
                raise Conflict(
                    f"This caller edits {wanted[1]!r} and wants {key[1]!r}, whose editor is waiting for it.",
                    hint="Repeat the edits. Nest edits in the same order everywhere, such as sorted by key.",
                )
            if lock is None or lock.owner not in self._waiters:
                return
            wanted = self._waiters[lock.owner].keys[-1]
