"""The calls that a cache backend makes on a directory's socket, and that `node/cache` answers. Both are MessagePack.

A key is the backend's own, in UTF-8. Processes of different releases meet on the socket during a deployment, so the
calls may only be extended.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

METHOD, READ_METHOD = "/crdtsync.Local/Cache", "/crdtsync.Local/CacheRead"  # the second is for `READS`
KEYS_MAX = 1000  # in one call
CALL_BYTES = 4 * 1024 * 1024  # a request or a response ends with the value that reaches this size

# The kinds of entry. The byte follows the pickle, which ends with a full stop and ignores what comes after it.
ORDINARY, SESSION, SESSION_COPY = b"", b"s", b"c"  # a copy is that of a session in a database
# What the keys of Django's own session engines contain.
SESSION_COPY_TEXT, SESSION_TEXT = b"django.contrib.sessions.cached_db", b"django.contrib.sessions.cache"
# A pickle and its kind, or a tuple with an int in hexadecimal, since it may be too large for MessagePack.
Value = bytes | tuple[Annotated[str, Meta(pattern="^-?0x[0-9a-f]+$")]]


class Limits(Struct, array_like=True, frozen=True):
    """The size of a cache, not counting sessions."""

    entries: int
    bytes: int
    cull_frequency: int  # a full cache evicts one in so many entries; 0 means all


class Invalidation(Struct, array_like=True, frozen=True):
    """The deletion of one key."""

    key: bytes
    is_logout: bool = False
    age: float = 0.0  # seconds since a first attempt failed; an entry that has been written since then stays


class CacheCall(Struct, array_like=True, tag=True):
    """What all calls have."""

    bucket: str


class OnceOnly(CacheCall, kw_only=True):
    """A call that must not be applied twice."""

    request_id: str = ""


class Get(CacheCall):
    """Gives a value or None for each key, or for the first few if they fill a response."""

    keys: list[bytes]


class Ttl(CacheCall):
    """Gives the seconds that an entry has left: None if it never expires, and 0 if it is absent."""

    key: bytes


class Set(OnceOnly):
    """Writes entries, and gives the keys whose values are too large."""

    values: dict[bytes, Value]
    seconds: float | None
    limits: Limits


class Add(OnceOnly):
    """Writes an entry unless it exists, and gives whether it was written, or None if its value is too large."""

    key: bytes
    value: Value
    seconds: float | None
    limits: Limits


class Move(OnceOnly):
    """Writes the value of an entry under another key, and invalidates that entry. Gives whether it existed."""

    old: Invalidation
    key: bytes
    seconds: float | None  # with 0, or if the keys are the same, neither has a value afterwards
    limits: Limits


class Touch(CacheCall):
    """Gives an entry a new time to live, and gives whether it exists."""

    key: bytes
    seconds: float | None


class Increment(OnceOnly):
    """Adds to an entry. Gives the sum in hexadecimal, None if the entry is absent, and "" if it is no int."""

    key: bytes
    step: int


class Delete(CacheCall):
    """Invalidates entries, and gives whether any of them existed."""

    invalidations: list[Invalidation]


class DeleteMatching(CacheCall):
    """Takes one step in invalidating all keys that match a glob pattern.

    Gives how many entries the step has deleted, and the cursor of the next step, or None after the last.
    """

    pattern: bytes
    cursor: bytes = b""


READS = (Get, Ttl)
AnyCall = Get | Ttl | Set | Add | Move | Touch | Increment | Delete | DeleteMatching
