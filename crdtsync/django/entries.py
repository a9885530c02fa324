"""The plans for the entries of one cache: which calls each method makes, and what it means if one of them fails.

A page matters more than its cache, so a failed read is a miss and a failed write is left out. But nothing can stand in
for a session, an increment or an invalidation, so those raise the error.

A failed write or deletion leaves an old value behind. The process therefore owes the node an invalidation, which it
sends before its next call. Until that has succeeded, its reads miss.
"""

from __future__ import annotations

import functools
import logging
import pickle
from bisect import bisect
from collections.abc import Iterable, Mapping
from importlib import import_module
from itertools import accumulate, islice
from typing import Any

from crdtsync.datatypes.large_strings import DATA_BYTES_MAX
from crdtsync.django.plans import OUTAGES, Plan
from crdtsync.django.stores import Outage
from crdtsync.errors import StartingOver, ValueTooLarge
from crdtsync.handles import cache_calls as calls
from crdtsync.handles.cache_calls import KEYS_MAX, ORDINARY, SESSION, SESSION_COPY, Invalidation, Value
from crdtsync.rows.amounts import check_step
from crdtsync.support.clock import monotonic

log = logging.getLogger("crdtsync.django")

OWED_MAX = 10_000

Seconds = float | None  # an entry's time to live: None is forever, and 0 means that it is not kept
Key = tuple[bytes, bytes]  # the result of Django's `make_key`, and the kind of entry


@functools.cache
def session_prefixes(engine: str) -> dict[str, bytes]:
    """Return {prefix of a session's key: kind} for Django's engines, and for `engine` if it is derived from one."""
    prefixes = [(calls.SESSION_COPY_TEXT.decode(), SESSION_COPY), (calls.SESSION_TEXT.decode(), SESSION)]
    store = import_module(engine).SessionStore if engine and not engine.startswith("django.") else None
    if prefix := getattr(store, "cache_key_prefix", ""):
        prefixes.insert(0, (prefix, SESSION_COPY if hasattr(store, "get_model_class") else SESSION))
    return dict(prefixes)


class Entries:
    """Makes the plans for the entries in one bucket."""

    def __init__(self, bucket: str, limits: calls.Limits, outage: Outage) -> None:
        self._bucket, self._limits = bucket, limits
        self._owed = outage.owed.setdefault(bucket, {})

    def get_many(self, wanted: Mapping[Any, Key]) -> Plan[dict[Any, Any]]:
        """Return {label: value} for those of {label: key} that exist."""
        keys, found = [key for key, _ in wanted.values()], list[Value | None]()
        is_needed = any(kind == SESSION for _, kind in wanted.values())
        while len(found) < len(keys):
            rest = keys[len(found) : len(found) + KEYS_MAX]
            call = calls.Get(self._bucket, rest[: _fitting(rest)])
            found += (yield from self._ask(call, is_needed)) or [None] * len(keys)
        return {label: _loaded(value) for label, value in zip(wanted, found, strict=False) if value is not None}

    def get(self, key: Key, default: Any) -> Plan[Any]:
        """Return a value, or `default`."""
        found = yield from self._ask(calls.Get(self._bucket, [key[0]]), key[1] == SESSION)
        return default if found is None or found[0] is None else _loaded(found[0])

    def ttl(self, key: Key) -> Plan[Seconds]:
        """Return the seconds that an entry has left, or 0 if it is absent."""
        return self._ask(calls.Ttl(self._bucket, key[0]), key[1] == SESSION, failed=0)

    def set_many(self, items: Mapping[Key, Any], seconds: Seconds) -> Plan[list[Key]]:
        """Write entries, and return the keys of those that were not written. They lose their old values."""
        batches, too_large = _batches(items)
        if seconds == 0:
            yield from self.delete_many(items)
            return []
        try:
            while batches:
                values, is_needed = batches[-1]
                refused = yield from self._ask(calls.Set(self._bucket, values, seconds, self._limits), is_needed)
                if refused is None:
                    break
                too_large += refused
                batches.pop()
        finally:
            failed: list[Key] = []
            if batches or too_large:
                unwritten = set(too_large).union(*(values for values, _ in batches))
                failed = [key for key in items if key[0] in unwritten]
                self._owe(Invalidation(key) for key, kind in failed if kind != SESSION)  # which stays as it was
        if too_large:
            yield from self._settle(is_needed=False)
            for key in failed:
                if key[0] in too_large:
                    _report_too_large(key)
        return failed

    def add(self, key: Key, value: Any, seconds: Seconds) -> Plan[bool]:
        """Write an entry unless it exists or is too large, and return whether it was written."""
        return self._add(key, _stored(value, key[1]), seconds)

    def add_and_get(self, key: Key, value: Any, seconds: Seconds) -> Plan[Any]:
        """Like `add`, but return a copy of the entry's value afterwards, or `value` if it has none."""
        if (yield from self._add(key, stored := _stored(value, key[1]), seconds)) and seconds != 0:
            return _loaded(stored)
        return (yield from self.get(key, value))

    def _add(self, key: Key, stored: Value, seconds: Seconds) -> Plan[bool]:
        is_added = None
        if seconds == 0:
            return (yield from self.ttl(key)) == 0
        if len(stored) <= DATA_BYTES_MAX:
            call = calls.Add(self._bucket, key[0], stored, seconds, self._limits)
            is_added = yield from self._ask(call, key[1] == SESSION, failed=False)
        if is_added is None:
            _report_too_large(key)
        return bool(is_added)

    def move(self, old: Key, new: Key, seconds: Seconds) -> Plan[bool]:
        """Give an entry's value to another key and invalidate the entry. Return whether it existed."""
        call = calls.Move(self._bucket, Invalidation(old[0], old[1] != ORDINARY), new[0], seconds, self._limits)
        try:
            return bool((yield from self._ask(call, is_needed=True)))
        except OUTAGES:
            self._owe(Invalidation(key) for key, kind in (old, new) if kind != SESSION)
            raise

    def touch(self, key: Key, seconds: Seconds) -> Plan[bool]:
        """Give an entry a new time to live, and return whether it existed."""
        if seconds == 0:
            return self.delete_many([key])
        return self._ask(calls.Touch(self._bucket, key[0], seconds), key[1] == SESSION, failed=False)

    def increment(self, key: Key, step: int) -> Plan[int]:
        """Add to an entry, and return its new value.

        Raises ValueError if it is absent, TypeError unless it and the step are ints, and CounterOverflow.
        """
        if not isinstance(step, int):
            raise TypeError(f"A cache entry can be incremented only by an int, not by a {type(step).__name__}.")
        call = calls.Increment(self._bucket, key[0], check_step(int(step)))
        total = yield from self._ask(call, is_needed=True)
        if total is None:
            raise ValueError(f"Key '{_text(key)}' not found")
        if not total:
            raise TypeError(f"The cache entry {_text(key)!r} cannot be incremented, because its value is not an int.")
        return int(total, 16)

    def delete_many(self, wanted: Iterable[Key]) -> Plan[bool]:
        """Invalidate entries, and return whether any existed. That of a session is a logout."""
        left, existed = [Invalidation(key, kind != ORDINARY) for key, kind in wanted], False
        try:
            while left:
                count = _fitting([each.key for each in left[:KEYS_MAX]])
                existed |= yield from self._ask(calls.Delete(self._bucket, left[:count]), is_needed=True)
                del left[:count]
        finally:
            self._owe(left)
        return existed

    def delete_matching(self, pattern: bytes) -> Plan[int]:
        """Invalidate the entries that match a glob pattern, and return how many there were."""
        total = 0
        cursor: bytes | None = b""
        while cursor is not None:
            deleted, cursor = yield from self._ask(calls.DeleteMatching(self._bucket, pattern, cursor), is_needed=True)
            total += deleted
        return total

    # -- failures

    def _ask(self, call: calls.CacheCall, is_needed: bool, failed: Any = None) -> Plan[Any]:
        """Return the answer to a call. In an outage, raise the error if it `is_needed`, or else return `failed`."""
        if self._owed and not (yield from self._settle(is_needed)) and not is_needed:
            return failed
        try:
            return (yield call, is_needed)
        except OUTAGES as error:
            is_unvouched = isinstance(error, StartingOver) and type(call) in calls.READS
            if is_needed and not is_unvouched:
                raise
            return failed

    def _owe(self, invalidations: Iterable[Invalidation]) -> None:
        for each in invalidations:
            if len(each.key) <= DATA_BYTES_MAX and (len(self._owed) < OWED_MAX or each in self._owed):
                self._owed[each] = monotonic()
                if len(self._owed) == OWED_MAX:
                    log.error("Too many writes to the cache have failed to track them. Clear it once it is available.")

    def _settle(self, is_needed: bool) -> Plan[bool]:
        """Send the invalidations that this process owes, and return whether that has worked."""
        count = 1  # at first, since it will probably fail again
        while owed := list(islice(self._owed.copy().items(), count)):
            del owed[_fitting([each.key for each, _ in owed]) :]
            now, count = monotonic(), KEYS_MAX
            aged = [Invalidation(each.key, each.is_logout, now - since) for each, since in owed]
            try:
                yield calls.Delete(self._bucket, aged), is_needed
            except OUTAGES:
                return False
            for each, since in owed:
                if self._owed.get(each) == since:
                    self._owed.pop(each, None)
        return True


def _stored(value: Any, kind: bytes) -> Value:
    return (hex(value),) if type(value) is int and not kind else pickle.dumps(value, pickle.HIGHEST_PROTOCOL) + kind


def _loaded(value: Value) -> Any:
    return pickle.loads(value) if isinstance(value, bytes) else int(value[0], 16)


def _fitting(keys: list[bytes]) -> int:
    """Return how many of the first keys go into one call, given up to KEYS_MAX."""
    return bisect(list(accumulate(map(len, keys))), calls.CALL_BYTES) or 1


def _batches(items: Mapping[Key, Any]) -> tuple[list[tuple[dict[bytes, Value], bool]], list[bytes]]:
    """Return the values of each call, with whether a session is among them; and the keys of those that fit in none."""
    batches, too_large = [], []
    values: dict[bytes, Value] = {}
    size, has_session = 0, False
    for (key, kind), given in items.items():
        if (length := len(value := _stored(given, kind))) > DATA_BYTES_MAX:
            too_large.append(key)
            continue
        if values and (len(values) == KEYS_MAX or size + length > calls.CALL_BYTES):
            batches.append((values, has_session))
            values, size, has_session = {}, 0, False
        values[key], size, has_session = value, size + len(key) + length, has_session or kind == SESSION
    if values:
        batches.append((values, has_session))
    return batches, too_large


def _report_too_large(key: Key) -> None:
    if key[1] == SESSION:
        raise ValueTooLarge("The session is too large to be saved.", hint="Keep large data elsewhere.")
    log.warning("The value of %r is not cached, because it is too large.", "a session" if key[1] else _text(key))


def _text(key: Key) -> str:
    return key[0].decode(errors="surrogatepass")
