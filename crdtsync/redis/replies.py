"""Encodes replies, in RESP2 and RESP3."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from crdtsync.errors import BucketLoading, CrdtsyncError, Denied, StartingOver, Unauthenticated, ValueTooLarge
from crdtsync.redis.limits import REPLY_BYTES_MAX

OK, QUEUED = b"+OK\r\n", b"+QUEUED\r\n"
ZERO, ONE = b":0\r\n", b":1\r\n"
SHORTEST_ITEM = 6  # bytes of an empty string in a reply
_CODES = ((Unauthenticated, "NOAUTH"), (Denied, "NOPERM"), (StartingOver, "LOADING"), (BucketLoading, "LOADING"))


class ErrorReply(Exception):
    """An error that Redis gives too. A command raises it before it has changed anything, and its transaction goes on.

    Any other exception, such as a CrdtsyncError, discards the transaction.
    """

    def __init__(self, message: str, code: str = "ERR") -> None:
        super().__init__(message)
        self.reply = error(message, code)


def error(message: str, code: str = "ERR") -> bytes:
    """Encode an error. A line break in it, as from a client's argument, would start another reply."""
    return f"-{code} {message}".replace("\r", " ").replace("\n", " ").encode(errors="replace") + b"\r\n"


def error_of(failure: CrdtsyncError) -> bytes:
    """Encode an error of the store, with the code that Redis clients know for it."""
    return error(str(failure), next((code for kind, code in _CODES if isinstance(failure, kind)), "ERR"))


def shown(argument: bytes) -> str:
    """Return an argument for quoting in an error. As in Redis, it is cut at a NUL."""
    return argument[:128].partition(b"\0")[0].decode(errors="replace")


def integer(number: int) -> bytes:
    return b":%d\r\n" % number


def bulk(data: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(data), data)


def array(items: Iterable[bytes], mark: bytes = b"*") -> bytes:
    """Encode a list of encoded replies. Raises ValueTooLarge as soon as they exceed the limit of a reply."""
    found, size = [], 0
    for item in items:
        found.append(item)
        size += len(item)
        if size > REPLY_BYTES_MAX:
            raise reply_too_large()
    return b"%b%d\r\n%b" % (mark, len(found), b"".join(found))


def bulks(items: Collection[bytes], mark: bytes = b"*") -> bytes:
    """Encode a list of strings, which is quicker than with `array`. Raises ValueTooLarge."""
    if sum(map(len, items)) + SHORTEST_ITEM * len(items) > REPLY_BYTES_MAX:
        raise reply_too_large()
    count = len(items) // 2 if mark == b"%" else len(items)
    return b"%b%d\r\n%b" % (mark, count, b"".join([b"$%d\r\n%b\r\n" % (len(data), data) for data in items]))


def reply_too_large() -> ValueTooLarge:
    hint = "Ask for less at a time, as with SCAN, HSCAN or SSCAN."
    return ValueTooLarge(f"The reply would have more than {REPLY_BYTES_MAX:,} bytes.", hint=hint)


class Protocol(NamedTuple):
    """The replies whose encoding depends on the version of the protocol."""

    version: int
    null: bytes
    null_array: bytes

    def optional(self, data: bytes | None) -> bytes:
        return self.null if data is None else b"$%d\r\n%b\r\n" % (len(data), data)

    def double(self, number: float | None) -> bytes:
        if number is None:
            return self.null
        return b",%.17g\r\n" % number if self.version == 3 else bulk(b"%.17g" % number)

    def set(self, members: Collection[bytes]) -> bytes:
        return bulks(members, b"~" if self.version == 3 else b"*")

    def push(self, items: Iterable[bytes]) -> bytes:
        """Encode a message of a channel, or the confirmation of a subscription."""
        return array(items, b">" if self.version == 3 else b"*")

    def map(self, pairs: Iterable[tuple[bytes, bytes]]) -> bytes:
        """Encode (name, encoded value) pairs."""
        if self.version == 3:
            return array((bulk(name) + value for name, value in pairs), b"%")
        return array(item for name, value in pairs for item in (bulk(name), value))

    def text(self, text: str) -> bytes:
        """Encode text that redis-cli prints as it is."""
        data = text.encode()
        return b"=%d\r\ntxt:%b\r\n" % (len(data) + 4, data) if self.version == 3 else bulk(data)


RESP2, RESP3 = Protocol(2, b"$-1\r\n", b"*-1\r\n"), Protocol(3, b"_\r\n", b"_\r\n")
