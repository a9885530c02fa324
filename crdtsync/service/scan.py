"""Scan: the keys or objects of a bucket in order, in pages that each carry a cursor.

A cursor is the version byte 1, the CRC-32 of the rest, and a row key just past the last item, in the scan's direction.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from itertools import chain
from typing import TYPE_CHECKING

from crdtsync.access.policy import EVERYTHING, Scope
from crdtsync.datatypes.registry import TYPES
from crdtsync.errors import BadRequest, InvalidToken
from crdtsync.rows import keys
from crdtsync.rows.packed import Row
from crdtsync.service.encode import PACKED, PLAIN, RowEncoder
from crdtsync.service.places import code_of
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.config import ServeConfig
    from crdtsync.node.bucket import Bucket

VERSION = b"\x01"


class Scan:
    """One scan in progress."""

    def __init__(self, bucket: Bucket, request: pb.ScanRequest, config: ServeConfig, scope: Scope) -> None:
        """`scope` has the keys that the caller may read. Raises BadRequest, InvalidKey, InvalidValue, InvalidToken."""
        self.scope = scope  # may be narrowed between pages
        self._bucket, self._config = bucket, config
        self._encoder = PACKED if request.packed else PLAIN
        self._left = request.limit or None  # items still to return; None: no limit
        keys.check_prefix(request.prefix)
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

    def page(self) -> pb.ScanResponse:
        """Return the next page of about `page_bytes`. It is empty at the end."""
        response = pb.ScanResponse(ranged=self._ranged)
        size, position = 0, b""
        while size < self._config.page_bytes and self._left != 0:
            item, after = next(self._found, (None, position))
            if item is None:
                self.ended = True
                break
            if self.scope is not EVERYTHING and not self.scope.allows(item.key):
                continue
            position = after
            response.items.append(item)
            size += item.ByteSize()
            self._left = self._left and self._left - 1
        self.ended = self.ended or self._left == 0
        response.deadlines = self._bucket.uses_expiry
        if position:
            response.cursor = make_cursor(position)
        return response

    def _items(self, bucket: Bucket, prefix: bytes, code: bytes, keys_only: bool) -> Iterator[tuple[pb.Item, bytes]]:
        for head, rows in bucket.objects(prefix, *self._range, self._reverse):
            if code and head[-1:] != code:
                continue
            item = pb.Item(key=head[:-2].decode(), type=TYPES[head[-1:]].name)
            if not keys_only:
                set_value(item, self._encoder, head[-1:], rows, len(head), self._config.message_bytes_max // 2)
            yield item, head if self._reverse else keys.after_object(head)


def _names(bucket: Bucket, prefix: bytes, after: bytes) -> Iterator[tuple[pb.Item, bytes]]:
    for name in bucket.names(prefix, after):
        yield pb.Item(key=name.decode()), keys.after_name(name)


def set_value(
    message: pb.Item | pb.Change, encoder: RowEncoder, code: bytes, rows: list[Row], skip: int, bytes_max: int
) -> None:
    """Set the value of an item or change, or mark it as omitted if it exceeds `bytes_max`."""
    if sum(len(rowkey) + len(image) for rowkey, image in rows) > bytes_max:
        message.omitted = True
        return
    value = encoder.value(code, rows, skip)
    if value.ByteSize() > bytes_max:
        message.omitted = True
    else:
        message.value.CopyFrom(value)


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
