"""How the entries of a cache are stored, and the plans that read and change them.

An entry is one key of the store. Its register holds an int as it is, and any other value pickled. The entry exists
while that register does. Increments go into a counter beside the register (see `datatypes/entries.py`), so the number
that two replicas have both set counts once, and their increments add up.
"""

from __future__ import annotations

import hashlib
import logging
import pickle
from collections.abc import Iterable, Mapping
from typing import Any

from crdtsync.datatypes import large_strings, lwwregister, pncounter
from crdtsync.datatypes.entries import INCREMENT, REQUIRE
from crdtsync.datatypes.registry import everything_under
from crdtsync.django.plans import Exists, Plan, Read, Write
from crdtsync.errors import ValueTooLarge
from crdtsync.handles.base import Backend, Operation
from crdtsync.handles.key_calls import expiry_of
from crdtsync.rows import keys, values
from crdtsync.rows.amounts import check_step

log = logging.getLogger("crdtsync.django")

PREFIX = "cache:"  # of the store's keys, so that a bucket can hold other data too
HASHED = "#"  # precedes the hash of a key that the store cannot take as it is
OPERATION_BYTES = 512  # a generous estimate of the rows that an operation writes, apart from its value

Seconds = float | None  # an entry's time to live: None is forever, and 0 means that it is not kept


class Entries:
    """Makes the plans for the entries in one bucket. Keys are those of Django's `make_key`."""

    def __init__(self, limits: Backend) -> None:
        self._limits = limits

    def get_many(self, wanted: Mapping[Any, str]) -> Plan[dict[Any, Any]]:
        """Return {label: value} for those of {label: key} that exist."""
        places = [everything_under(self._name(key)) for key in wanted.values()]
        found = (yield Read(places)) if places else []
        return {label: _value_of(it) for label, it in zip(wanted, found, strict=True) if lwwregister.NAME in it}

    def has(self, key: str) -> Plan[bool]:
        """Return whether an entry exists."""
        return bool((yield Exists(keys.top(self._name(key), lwwregister.CODE))))

    def set_many(self, items: Mapping[str, Any], seconds: Seconds) -> Plan[list[str]]:
        """Write entries, and return the keys whose values are too large. Those lose their old values too."""
        writes = {key: self._writing(key, value, seconds) for key, value in items.items()}
        yield from self._apply_each(write or _removal(self._name(key)) for key, write in writes.items())
        return [key for key, write in writes.items() if write is None]

    def add(self, key: str, value: Any, seconds: Seconds) -> Plan[bool]:
        """Write an entry unless it exists or is too large, and return whether it was written."""
        write = self._writing(key, value, seconds)
        return write is not None and (yield from self._apply_if(self._name(key), False, write))

    def touch(self, key: str, seconds: Seconds) -> Plan[bool]:
        """Give an entry a new time to live, and return whether it existed."""
        name = self._name(key)
        return self._apply_if(name, True, _removal(name) if seconds == 0 else [expiry_of(name, seconds)])

    def delete(self, key: str) -> Plan[bool]:
        """Delete an entry, and return whether it existed."""
        return self.touch(key, 0)

    def delete_many(self, wanted: Iterable[str]) -> Plan[None]:
        """Delete entries."""
        return self._apply_each(_removal(self._name(key)) for key in wanted)

    def increment(self, key: str, step: int) -> Plan[int]:
        """Add to an entry, and return its new value.

        Raises ValueError if it is absent, TypeError unless it and the step are ints, and CounterOverflow.
        """
        if not isinstance(step, int):
            raise TypeError(f"A cache entry can be incremented only by an int, not by a {type(step).__name__}.")
        try:
            if step:
                total = yield Write([(INCREMENT, everything_under(self._name(key)), check_step(int(step)))])
            else:
                total = (yield from self.get_many({key: key}))[key]
        except KeyError:
            raise ValueError(f"Key '{key}' not found") from None
        if type(total) is not int:
            raise TypeError(f"The cache entry {key!r} cannot be incremented, because its value is not an int.")
        return total

    def _name(self, key: str) -> str:
        """Return the store's key for a key of the cache."""
        data = key.encode(errors="surrogatepass")
        if key.isprintable() and not key.startswith(HASHED) and len(PREFIX) + len(data) <= self._limits.key_bytes_max:
            return PREFIX + key
        return PREFIX + HASHED + hashlib.blake2b(data, digest_size=20).hexdigest()

    def _writing(self, key: str, value: Any, seconds: Seconds) -> list[Operation] | None:
        """Return the operations that set an entry, or None if its value is too large."""
        name, value_max = self._name(key), self._limits.value_bytes_max
        stored = value if type(value) is int else pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
        if seconds == 0:
            return _removal(name)
        bytes_max = value_max if type(value) is int else large_strings.payload_bytes_max(value_max)
        try:
            payload = values.encode(stored, bytes_max=bytes_max)
        except ValueTooLarge:
            log.warning("The value of %r is not cached, because it takes over %d bytes.", key, bytes_max)
            return None
        verb = large_strings.SET if len(payload) > value_max else lwwregister.SET
        operations: list[Operation] = [(verb, keys.top(name, lwwregister.CODE), payload)]
        if type(value) is int:  # beside any other value, the counter is ignored
            operations.append((pncounter.RESET, keys.top(name, pncounter.CODE), None))
        return operations if seconds is None else [*operations, expiry_of(name, seconds)]

    def _apply_if(self, name: str, exists: bool, operations: list[Operation]) -> Plan[bool]:
        """Apply operations if an entry exists, or if it does not, and return whether they were applied."""
        try:
            yield Write([(REQUIRE, keys.top(name, lwwregister.CODE), values.encode(exists)), *operations])
        except KeyError:
            return False
        return True

    def _apply_each(self, writes: Iterable[list[Operation]]) -> Plan[None]:
        """Apply the operations of several entries in few batches, without splitting those of one entry."""
        batch: list[Operation] = []
        size = 0
        for operations in writes:
            weight = sum(OPERATION_BYTES + len(argument or b"") for _, _, argument in operations)
            if batch and size + weight > self._limits.batch_bytes_max // 2:
                yield Write(batch)
                batch, size = [], 0
            batch += operations
            size += weight
        if batch:
            yield Write(batch)


def _removal(name: str) -> list[Operation]:
    """Return the operations that delete an entry.

    They keep its deadline, so that the increments which another replica makes meanwhile do not stay stored for good.
    """
    return [
        (pncounter.RESET, keys.top(name, pncounter.CODE), None),
        (lwwregister.CLEAR, keys.top(name, lwwregister.CODE), None),
    ]


def _value_of(objects: dict[str, Any]) -> Any:
    stored = objects[lwwregister.NAME]
    return stored + objects.get(pncounter.NAME, 0) if type(stored) is int else pickle.loads(stored)
