"""Scan: the keys or objects of a bucket in order, in pages that each carry a cursor.

A cursor is the version byte 1, the CRC-32 of the rest, and a row key just past the last item, in the scan's direction.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from itertools import chain
from typing import TYPE_CHECKING

from crdtsync.access.policy import EVERYTHING, Scope
from crdtsync.errors import BadRequest, InvalidToken
from crdtsync.rows import keys
from crdtsync.rows.packed import Row
from crdtsync.service.encode import PACKED, PLAIN
from crdtsync.service.places import code_of
from crdtsync.service.read import QUICK_ROWS
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.config import ServeConfig
    from crdtsync.node.bucket import Bucket

VERSION = b"\x01"
Entry = bytes | tuple[bytes, list[Row]]  # an encoded key, or the prefix of an object's row keys and its rows
NO_LIMIT = 2**64 - 1


class Scan:
    """One scan in progress."""

    def __init__(self, bucket: Bucket, request: pb.ScanRequest, config: ServeConfig, scope: Scope) -> None:
        """`scope` has the keys that the caller may read. Raises BadRequest, InvalidKey, InvalidValue, InvalidToken."""
        self.scope = scope  # may be narrowed between pages
        self._bucket, self._config = bucket, config
        self._encoder = PACKED if request.packed else PLAIN
        self._left = request.limit or NO_LIMIT  # items still to return
        self._prefix = keys.check_prefix(request.prefix)
        prefixes, after = [each.encode() for each in scope.within(request.prefix)], read_cursor(request.cursor)
        code = code_of(request.type) if request.type else b""
        start, stop = keys.check_range(request.start, request.stop)
        self._reverse, self._ranged = request.reverse, bool(start or stop or request.reverse)
        if request.reverse:
            prefixes.reverse()
            self._range = start, min(filter(None, (stop, after)), default=b"")
        else:
            self._range = max(start, after), stop
        if request.keys_only and not code:
            if self._ranged:
                raise BadRequest("keys_only needs a type to go with start, stop or reverse.")
            listings: list[Iterator[Entry]] = [bucket.names(prefix, after) for prefix in prefixes]
        else:
            listings = [self._objects(prefix, code) for prefix in prefixes]
        self._found = chain.from_iterable(listings)
        self._value_bytes_max = 0 if request.keys_only else config.message_bytes_max // 2
        self.ended = False

    def page_if_short(self) -> bytes | None:
        """Like `page`, but return None if the prefix has too many rows for a thread that others wait for."""
        _, has_more = self._bucket.slice(self._prefix, b"", QUICK_ROWS)
        return None if has_more else self.page()

    def page(self) -> bytes:
        """Return the next ScanResponse, of about `page_bytes`. It has no items at the end."""
        found = self._found if self.scope is EVERYTHING else filter(self._is_allowed, self._found)
        items, count, last = self._encoder.page(found, self._config.page_bytes, self._left, self._value_bytes_max)
        self._left -= count
        self.ended = not self._left or len(items) < self._config.page_bytes
        cursor = make_cursor(self._position_after(last)) if count else b""
        rest = pb.ScanResponse(cursor=cursor, deadlines=self._bucket.uses_expiry, ranged=self._ranged, last=self.ended)
        return items + rest.SerializeToString()

    def _objects(self, prefix: bytes, code: bytes) -> Iterator[Entry]:
        found = self._bucket.objects(prefix, *self._range, self._reverse)
        return (each for each in found if each[0].endswith(code)) if code else found

    def _is_allowed(self, entry: Entry) -> bool:
        return self.scope.allows((entry if isinstance(entry, bytes) else entry[0][:-2]).decode())

    def _position_after(self, entry: Entry) -> bytes:
        if isinstance(entry, bytes):
            return keys.after_name(entry)
        return entry[0] if self._reverse else keys.after_object(entry[0])


def make_cursor(position: bytes) -> bytes:
    """Encode a position between row keys as a cursor."""
    return VERSION + zlib.crc32(position).to_bytes(4, "big") + position


def read_cursor(cursor: bytes) -> bytes:
    """Decode a cursor; an empty one is the start. Raises InvalidToken."""
    if not cursor:
        return b""
    position = cursor[5:]
    if cursor != make_cursor(position) or not position or len(position) > keys.ROW_KEY_MAX:
        raise InvalidToken("A cursor is cut off or altered.", hint="Pass a response's cursor unchanged.")
    return position
