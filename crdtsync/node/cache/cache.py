"""`Cache`: answers the calls on the cache in one bucket. `handles/cache_calls.py` says what each of them gives."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from inspect import GEN_RUNNING, getgeneratorstate
from typing import TYPE_CHECKING

from crdtsync.clocks.hybrid import ms_of_stamp, written_ms
from crdtsync.datatypes import expiry
from crdtsync.datatypes.entries import INCREMENT
from crdtsync.errors import CrdtsyncError, StartingOver, ValueTooLarge
from crdtsync.handles import cache_calls as calls
from crdtsync.handles.base import Operation
from crdtsync.node.cache.entries import (
    REGISTER,
    Entries,
    Entry,
    Write,
    entry_in,
    entry_of,
    log_out,
    place_of,
    remove,
    ttl_argument,
)
from crdtsync.node.cache.eviction import Eviction
from crdtsync.node.cache.marks import Marks
from crdtsync.node.cache.retiring import LOGOUT_SECONDS, POLL, Steps, ranges_of, retire_logouts, retire_marks
from crdtsync.node.start_gate import BEHIND
from crdtsync.replication.peers import JOINING, STARTING_OVER
from crdtsync.rows.amounts import check_step
from crdtsync.support.clock import monotonic
from crdtsync.support.globs import compile_glob

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica
    from crdtsync.storage.txn import Txn

SESSION_WAIT_MS = 7000  # after a start, by when a node has usually caught up or given up on its peers


class Declined(Exception):
    """Ends a transaction whose condition does not hold, so that not even its request's id is logged."""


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

    def _valid(self, keys: Iterable[bytes], now_us: int) -> Iterator[Entry | None]:
        """Yield the entry of each key, or None if it is absent, has expired or has been invalidated."""
        entries = self._entries
        may_have_expired, has_marks = entries.may_have_expired(now_us), self._marks.current()
        for key in keys:
            entry = entries.find(entries.scope_of(key))
            is_hidden = entry and (
                (may_have_expired and entries.has_expired(entry, now_us))
                or (entry.kind and entries.is_logged_out(entry))
                or (has_marks and self._marks.covering(key, entry.stamp))
            )
            yield None if is_hidden else entry

    def _vouched(self, keys: Sequence[bytes], now_us: int) -> Iterable[Entry | None]:
        """Like `_valid`. A node that is catching up may have missed the invalidation of any older entry."""
        engine = self._local.engine
        if engine is not None and engine.ctx.state in (JOINING, STARTING_OVER):
            return [None] * len(keys)
        found = self._valid(keys, now_us)
        return (self._if_recent(each, now_us) for each in found) if self._local.start_gate.is_closed else found

    def _if_recent(self, entry: Entry | None, now_us: int) -> Entry | None:
        if entry is None or entry.stamp >= self._started:
            return entry
        if entry.kind == calls.SESSION and now_us < 1000 * (ms_of_stamp(self._started) + SESSION_WAIT_MS):
            raise StartingOver(BEHIND)  # the caller tries again for a while, since a miss logs the user out
        return None

    def get(self, call: calls.Get) -> list[calls.Value | None]:
        found: list[calls.Value | None] = []
        size, now_us = 0, self._entries.clock.now_us()
        for entry in self._vouched(call.keys, now_us):
            if entry:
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
        [entry] = self._vouched([call.key], now_us)
        if entry is None:
            return 0
        return None if (at := self._entries.deadline_of(entry)) == expiry.NEVER else (at - now_us) / 1e6

    # -- writing

    def set(self, call: calls.Set) -> list[bytes]:
        entries, writes, too_large = self._entries, [], []
        for key, value in call.values.items():
            try:
                writes.append(entries.writing(key, entries.entry_for(key, value), call.seconds))
            except ValueTooLarge:
                too_large.append(key)
        request_id = call.request_id  # of the first batch; writing the others again does no harm
        for batch in entries.batches(writes, lambda write: len(write.key) + len(write.entry.payload)):
            entries.announce(batch)
            entries.change(partial(self._write, batch, call.limits), request_id)
            request_id = ""
        self._make_room()
        return too_large

    def add(self, call: calls.Add) -> bool | None:
        entries = self._entries

        def add_if_absent(txn: Txn) -> bool:
            [old] = self._valid([call.key], entries.clock.now_us())
            if old or entries.is_logged_out(entry := entries.entry_for(call.key, call.value)):
                raise Declined
            self._write([entries.writing(call.key, entry, call.seconds)], call.limits, txn)
            return True

        try:
            entries.change(add_if_absent, call.request_id)
        except Declined:
            return False
        except ValueTooLarge:
            return None
        self._make_room()
        return True

    def move(self, call: calls.Move) -> bool:
        entries = self._entries

        def move_if_present(txn: Txn) -> None:
            [old] = self._vouched([call.old.key], entries.clock.now_us())
            if old is None:
                raise Declined
            if old.is_number:
                new = entries.entry_for(call.key, entries.value_of(old))
            else:
                new = entry_of(entries.scope_of(call.key), 0, old.payload)
            self._invalidate([call.old], txn)
            if call.seconds == 0:
                self._invalidate([calls.Invalidation(call.key, call.old.is_logout)], txn)
            elif call.key != call.old.key:
                self._write([entries.writing(call.key, new, call.seconds)], call.limits, txn)

        try:
            entries.change(move_if_present, call.request_id)
        except Declined:
            return False
        self._make_room()
        return True

    def touch(self, call: calls.Touch) -> bool:
        entries = self._entries
        [entry] = self._valid([call.key], entries.clock.now_us())
        if entry is None:
            return False
        operation = expiry.EXPIRE, place_of(entry.scope), ttl_argument(call.seconds)
        return bool(entries.change(partial(entries.run, [operation])))

    def increment(self, call: calls.Increment) -> str | None:
        entries, now_us = self._entries, self._entries.clock.now_us()
        [entry] = self._valid([call.key], now_us)
        if entry is None:
            return None
        self._eviction.note_use(entry.scope, now_us)
        if not call.step or not entry.is_number:
            return value[0] if isinstance(value := entries.value_of(entry), tuple) else ""
        operation = INCREMENT, place_of(entry.scope), check_step(call.step)
        try:
            total = entries.change(partial(entries.run, [operation]), call.request_id)
        except KeyError:
            return None
        return "" if total is None else hex(total)

    def _write(self, writes: Sequence[Write], limits: calls.Limits, txn: Txn) -> None:
        """End a transaction with these writes, but for those of sessions that have ended."""
        entries, has_marks, now_us = self._entries, self._marks.current(), self._entries.clock.now_us()
        operations: list[Operation] = []
        for write in writes:
            if (entry := write.entry).kind and entries.is_logged_out(entry):
                continue
            old = entry_in(entry.scope, txn.get(entry.scope + REGISTER))
            if has_marks and (mark := self._marks.covering(write.key, old.stamp if old else entries.clock.now())):
                # The write comes after this tombstone, and so after the mark, even if that is ahead of the clock.
                remove(txn, entry.scope, mark)
            self._eviction.note_write(entry, old, limits, now_us)
            operations += write.operations
        entries.run(operations, txn)

    def _make_room(self) -> None:
        """Writers take steps of the eviction too, so that they cannot outrun it."""
        if self._culling.steps is None and self._eviction.is_full():
            self._culling.steps = self._eviction.cull()
        if self._culling.steps is not None:
            with suppress(CrdtsyncError):  # the write has succeeded, and `upkeep` reports what is wrong
                self._culling.step()

    # -- invalidating

    def delete(self, call: calls.Delete) -> bool:
        entries = self._entries
        existed = any(self._valid([each.key for each in call.invalidations], entries.clock.now_us()))
        for batch in entries.batches(call.invalidations):
            entries.change(partial(self._invalidate, batch))
        return existed

    def _invalidate(self, invalidations: Sequence[calls.Invalidation], txn: Txn) -> None:
        entries, stamp = self._entries, self._entries.present_stamp(txn)
        for wanted in invalidations:
            scope = entries.scope_of(wanted.key)
            entry = entries.find(scope) if wanted.age else None
            if wanted.is_logout:
                log_out(txn, scope)
            elif entry and written_ms(entry.stamp) > ms_of_stamp(stamp) - 1000 * wanted.age:
                continue
            remove(txn, scope, stamp)

    def delete_matching(self, call: calls.DeleteMatching) -> tuple[int, bytes | None]:
        """The entries that are here go whatever their timestamps.

        The mark is for those that are on their way, and for those that are left for later transactions.
        """
        self._marks.check(call.pattern)
        entries, (scopes, cursor) = self._entries, self._matching(call.pattern, call.cursor)
        first, *others = list(entries.batches(scopes)) or [[]]

        def begin(txn: Txn) -> int:
            if not call.cursor and (others or cursor is not None or not entries.is_alone()):
                self._marks.add(txn, call.pattern)
            return self._clear(first, txn)

        deleted = entries.change(begin)
        for batch in others:
            deleted += entries.change(partial(self._clear, batch))
        return deleted, cursor

    def _clear(self, scopes: Sequence[bytes], txn: Txn) -> int:
        """Remove entries and end the sessions among them. Return how many had neither ended nor expired."""
        entries, now_us, count = self._entries, self._entries.clock.now_us(), 0
        may_have_expired = entries.may_have_expired(now_us)
        for scope in scopes:
            if (payload := remove(txn, scope)) is None:
                continue
            if not ((entry := entry_of(scope, 0, payload)).kind and entries.is_logged_out(entry)):
                count += not (may_have_expired and entries.has_expired(entry, now_us))
                if entry.kind == calls.SESSION:
                    log_out(txn, scope)
        return count

    def _matching(self, pattern: bytes, start: bytes) -> tuple[list[bytes], bytes | None]:
        """Return the scopes of one step of a search for a pattern, and where the next step begins."""
        entries, matches, found = self._entries, compile_glob(pattern).matches, list[bytes]()
        for prefix in ranges_of(pattern):
            if start <= prefix or start.startswith(prefix):
                scopes, cursor = entries.scopes(prefix, start)
                found += [each for each in scopes if (key := entries.key_of(each)) is None or matches(key)]
                if cursor is not None:
                    return found, cursor
        return found, None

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
