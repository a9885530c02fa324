"""Scan: the keys or objects of a bucket in order, in pages that each carry a cursor.

A cursor is the version byte 1, the CRC-32 of the rest, and a row key just past the last item, in the scan's direction.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Iterator
from itertools import chain
from typing import TYPE_CHECKING

from crdtsync.access.policy import EVERYTHING, Scope
from crdtsync.datatypes.registry import TYPE_NAMES
from crdtsync.errors import BadRequest, InvalidToken
from crdtsync.kernels import field_pack, rows_size
from crdtsync.rows import keys
from crdtsync.rows.packed import Row
from crdtsync.service.encode import PACKED, PLAIN, RowEncoder
from crdtsync.service.places import code_of
from crdtsync.service.read import QUICK_ROWS
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.config import ServeConfig
    from crdtsync.node.bucket import Bucket

VERSION = b"\x01"
ITEMS, KEY, VALUE = 0x0A, 0x0A, 0x1A  # field tags of ScanResponse and Item: (number << 3) | wire type
TYPE_FIELDS = {code: pb.Item(type=name).SerializeToString() for code, name in TYPE_NAMES.items()}
OMITTED = pb.Item(omitted=True).SerializeToString()
Found = tuple[bytes, bytes, bytes]  # an item's key, its other encoded fields, and the position after it


class Scan:
    """One scan in progress."""

    def __init__(self, bucket: Bucket, request: pb.ScanRequest, config: ServeConfig, scope: Scope) -> None:
        """`scope` has the keys that the caller may read. Raises BadRequest, InvalidKey, InvalidValue, InvalidToken."""
        self.scope = scope  # may be narrowed between pages
        self._bucket, self._config = bucket, config
        self._encoder = PACKED if request.packed else PLAIN
        self._left = request.limit or math.inf  # items still to return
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
            listings = [_names(bucket, prefix, after) for prefix in prefixes]
        else:
            listings = [self._items(bucket, prefix, code, request.keys_only) for prefix in prefixes]
        self._found = chain.from_iterable(listings)
        self.ended = False

    def page_if_short(self) -> bytes | None:
        """Like `page`, but return None if the prefix has too many rows for a thread that others wait for."""
        _, has_more = self._bucket.slice(self._prefix, b"", QUICK_ROWS)
        return None if has_more else self.page()

    def page(self) -> bytes:
        """Return the next ScanResponse, of about `page_bytes`. It has no items at the end."""
        items, room, position = list[bytes](), self._config.page_bytes, b""
        for key, fields, after in self._found:
            if self.scope is not EVERYTHING and not self.scope.allows(key.decode()):
                continue
            position, item = after, field_pack(ITEMS, field_pack(KEY, key) + fields)
            items.append(item)
            room -= len(item)
            self._left -= 1
            if room <= 0 or not self._left:
                self.ended = not self._left
                break
        else:
            self.ended = True
        cursor = make_cursor(position) if position else b""
        rest = pb.ScanResponse(cursor=cursor, deadlines=self._bucket.uses_expiry, ranged=self._ranged)
        return b"".join(items) + rest.SerializeToString()

    def _items(self, bucket: Bucket, prefix: bytes, code: bytes, keys_only: bool) -> Iterator[Found]:
        bytes_max = self._config.message_bytes_max // 2
        for head, rows in bucket.objects(prefix, *self._range, self._reverse):
            if code and head[-1:] != code:
                continue
            fields = TYPE_FIELDS[head[-1:]]
            if not keys_only:
                value = value_within(self._encoder, head[-1:], rows, len(head), bytes_max)
                fields += OMITTED if value is None else field_pack(VALUE, value)
            yield head[:-2], fields, head if self._reverse else keys.after_object(head)


def _names(bucket: Bucket, prefix: bytes, after: bytes) -> Iterator[Found]:
    return ((name, b"", keys.after_name(name)) for name in bucket.names(prefix, after))


def value_within(encoder: RowEncoder, code: bytes, rows: list[Row], skip: int, bytes_max: int) -> bytes | None:
    """Encode the Value of an item or change, or return None if it exceeds `bytes_max`."""
    if rows_size(rows) > bytes_max:
        return None
    value = encoder.value(code, rows, skip)
    return value if len(value) <= bytes_max else None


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
