"""`Cache`: answers the calls on the cache in one bucket. `handles/cache_calls.py` says what each of them gives."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from inspect import GEN_RUNNING, getgeneratorstate
from itertools import chain
from typing import TYPE_CHECKING, Any

from crdtsync.clocks.hybrid import ms_of_stamp, written_ms
from crdtsync.datatypes import expiry
from crdtsync.datatypes.entries import INCREMENT, REQUIRE
from crdtsync.datatypes.registry import everything_under
from crdtsync.errors import CrdtsyncError, StartingOver, ValueTooLarge
from crdtsync.handles import cache_calls as calls
from crdtsync.handles.base import Operation
from crdtsync.handles.key_calls import expiry_of
from crdtsync.kernels import rows_names
from crdtsync.node.cache.entries import REGISTER, Entries, Entry, log_out, remove
from crdtsync.node.cache.eviction import Eviction
from crdtsync.node.cache.marks import Marks
from crdtsync.node.cache.retiring import LOGOUT_SECONDS, POLL, Steps, ranges_of, retire_logouts, retire_marks
from crdtsync.node.start_gate import BEHIND
from crdtsync.replication.peers import JOINING, STARTING_OVER
from crdtsync.rows import keys, values
from crdtsync.rows.amounts import check_step
from crdtsync.support.clock import monotonic
from crdtsync.support.globs import compile_glob

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica
    from crdtsync.storage.txn import Txn

SESSION_WAIT_MS = 7000  # after a start, by when a node has usually caught up or given up on its peers


class Chore:
    """Long work, of which several threads take steps. After an error it starts again."""

    def __init__(self) -> None:
        self.steps: Steps | None = None

    def step(self) -> float:
        """Take a step, and return the seconds until the next."""
        steps = self.steps
        if steps is None or getgeneratorstate(steps) == GEN_RUNNING:  # a throttled write releases the lock
            return POLL
        wait = None
        try:
            wait = next(steps, None)
        finally:
            self.steps = None if wait is None else steps
        return POLL if wait is None else wait


class Cache:
    """The cache in one bucket."""

    def __init__(self, local: LocalReplica, bucket: str, started: int) -> None:
        """`started` is the timestamp of the node's start."""
        self._local, self._bucket, self._started = local, bucket, started
        self._entries = entries = Entries(local, bucket)
        self.note_in_use = entries.note_in_use
        self._marks, self._eviction = Marks(entries), Eviction(entries)
        self._culling, self._retiring = Chore(), Chore()
        self._logouts_due = 0.0
        self._hits = self._misses = 0

    def status(self) -> dict[str, int]:
        return {"hits": self._hits, "misses": self._misses, "evictions": self._eviction.evicted}

    # -- reading

    def _valid(self, key: bytes, now_us: int) -> Entry | None:
        """Return an entry, unless it has expired or been invalidated."""
        entries = self._entries
        entry = entries.find(entries.scope_of(key))
        if entry is None or entries.has_expired(entry, now_us) or entries.is_logged_out(entry):
            return None
        return None if self._marks.covering(key, entry.stamp) else entry

    def _vouched(self, key: bytes, now_us: int) -> Entry | None:
        """Like `_valid`. A node that is catching up may have missed the invalidation of any older entry."""
        entry, engine = self._valid(key, now_us), self._local.engine
        if engine is not None and engine.ctx.state in (JOINING, STARTING_OVER):
            return None
        if entry and self._local.start_gate.is_closed and entry.stamp < self._started:
            if entry.kind == calls.SESSION and now_us < 1000 * (ms_of_stamp(self._started) + SESSION_WAIT_MS):
                raise StartingOver(BEHIND)  # the caller tries again for a while, since a miss logs the user out
            return None
        return entry

    def get(self, call: calls.Get) -> list[calls.Value | None]:
        found: list[calls.Value | None] = []
        size, now_us = 0, self._entries.clock.now_us()
        for key in call.keys:
            if entry := self._vouched(key, now_us):
                self._hits += 1
                self._eviction.note_use(entry.scope, now_us)
                found.append(self._entries.value_of(entry))
                if (size := size + len(entry.payload)) >= calls.CALL_BYTES:
                    break
            else:
                self._misses += 1
                found.append(None)
        return found

    def ttl(self, call: calls.Ttl) -> float | None:
        now_us = self._entries.clock.now_us()
        if (entry := self._vouched(call.key, now_us)) is None:
            return 0
        return None if (at := self._entries.deadline_of(entry)) == expiry.NEVER else (at - now_us) / 1e6

    # -- writing

    def set(self, call: calls.Set) -> list[bytes]:
        writes, too_large = [], []
        for key, value in call.values.items():
            try:
                writes.append(self._writing(key, value, call.seconds, call.limits))
            except ValueTooLarge:
                too_large.append(key)
        request_id = call.request_id  # of the first batch; writing the others again does no harm
        for batch in self._entries.batches(writes, lambda write: sum(len(each[2] or b"") for each in write)):
            self._apply(list(chain.from_iterable(batch)), request_id)
            request_id = ""
        self._make_room()
        return too_large

    def add(self, call: calls.Add) -> bool | None:
        if self._valid(call.key, self._entries.clock.now_us()):
            core = self._local.store.core  # the entry may be that of this call's first attempt
            return core.requests.find(self._bucket, call.request_id, core.now_ms()) is not None
        try:
            if not (operations := self._writing(call.key, call.value, call.seconds, call.limits)):
                return False
            self._apply([self._absence(call.key), *operations], call.request_id)
        except KeyError:
            return False
        except ValueTooLarge:
            return None
        self._make_room()
        return True

    def touch(self, call: calls.Touch) -> bool:
        if (entry := self._valid(call.key, self._entries.clock.now_us())) is None:
            return False
        return bool(self._apply([expiry_of(entry.scope[:-1].decode(), call.seconds)]))

    def increment(self, call: calls.Increment) -> str | None:
        now_us = self._entries.clock.now_us()
        if (entry := self._valid(call.key, now_us)) is None:
            return None
        self._eviction.note_use(entry.scope, now_us)
        if not call.step or not entry.is_number:
            return value[0] if isinstance(value := self._entries.value_of(entry), tuple) else ""
        place = everything_under(entry.scope[:-1].decode())
        try:
            total = self._apply([(INCREMENT, place, check_step(call.step))], call.request_id)
        except KeyError:
            return None
        return "" if total is None else hex(total)

    def _writing(self, key: bytes, value: calls.Value, seconds: float | None, limits: calls.Limits) -> list[Operation]:
        """Prepare the write of an entry, and return its operations. A session that has ended gets none."""
        entries = self._entries
        entry = entries.entry_for(key, value)
        if entries.is_logged_out(entry):
            return []
        old = entries.find(entry.scope)
        if self._marks.current() and (mark := self._marks.covering(key, old.stamp if old else entries.clock.now())):
            # The write comes after this tombstone, and so after the mark, even if that is ahead of the clock.
            entries.change(lambda txn: remove(txn, entry.scope, mark))
        self._eviction.note_write(entry, old, limits)
        return entries.setting(key, entry, seconds)

    def _absence(self, key: bytes) -> Operation:
        """A throttled write releases the store's lock, so the transaction has to look again."""
        return REQUIRE, keys.top(self._entries.scope_of(key)[:-1].decode(), REGISTER), values.encode(False)

    def _apply(self, operations: list[Operation], request_id: str = "") -> Any:
        return self._local.apply_batch(self._bucket, operations, request_id or None, False).result

    def _make_room(self) -> None:
        """Writers take steps of the eviction too, so that they cannot outrun it."""
        if self._culling.steps is None and self._eviction.is_full():
            self._culling.steps = self._eviction.cull()
        if self._culling.steps is not None:
            with suppress(CrdtsyncError):  # the write has succeeded, and `upkeep` reports what is wrong
                self._culling.step()

    # -- invalidating

    def delete(self, call: calls.Delete) -> int:
        entries, now_us = self._entries, self._entries.clock.now_us()
        existed = sum(self._valid(each.key, now_us) is not None for each in call.invalidations)

        def invalidate(batch: Sequence[calls.Invalidation], txn: Txn) -> None:
            stamp = entries.present_stamp(txn)
            for wanted in batch:
                scope = entries.scope_of(wanted.key)
                entry = entries.find(scope) if wanted.age else None
                if wanted.is_logout:
                    log_out(txn, scope)
                elif entry and written_ms(entry.stamp) > ms_of_stamp(stamp) - 1000 * wanted.age:
                    continue
                remove(txn, scope, stamp)

        for batch in entries.batches(call.invalidations):
            entries.change(partial(invalidate, batch))
        return existed

    def delete_matching(self, call: calls.DeleteMatching) -> tuple[int, bytes | None]:
        """The mark is for the entries that are on their way. Those that are here go whatever their timestamps."""
        entries, matches, now_us = self._entries, compile_glob(call.pattern).matches, self._entries.clock.now_us()
        if not call.cursor:
            entries.change(lambda txn: self._marks.add(txn, call.pattern))
        deleted = 0

        def invalidate(txn: Txn, scope: bytes) -> None:
            nonlocal deleted
            if (entry := entries.find(scope)) and not entries.is_logged_out(entry):
                deleted += not entries.has_expired(entry, now_us)
                if entry.kind == calls.SESSION:
                    log_out(txn, scope)
            remove(txn, scope)

        for prefix in ranges_of(call.pattern):
            if call.cursor <= prefix or call.cursor.startswith(prefix):
                rows, cursor = entries.page(prefix, call.cursor)
                scopes = [name + b"\0" for name in rows_names(rows, 0)]
                matching = [each for each in scopes if (key := entries.key_of(each)) is None or matches(key)]
                entries.change_each(matching, invalidate)
                if cursor is not None:
                    return deleted, cursor
        return deleted, None

    # -- in the background

    def upkeep(self) -> float:
        """Do a few milliseconds of work, and return the seconds until there may be more."""
        if self._culling.steps is None and self._eviction.is_due():
            self._culling.steps = self._eviction.cull()
        if self._retiring.steps is None and monotonic() >= self._logouts_due:
            self._logouts_due = monotonic() + LOGOUT_SECONDS / 4
            self._retiring.steps = retire_logouts(self._entries)
        self._retiring.steps = self._retiring.steps or retire_marks(self._entries, self._marks)
        return min(self._culling.step(), self._retiring.step())
