"""Read: queries about single objects. Each result is a consistent read."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import accumulate, repeat
from operator import add
from typing import TYPE_CHECKING

from crdtsync.access import RESERVED_BUCKETS
from crdtsync.datatypes.registry import BY_NAME
from crdtsync.errors import BadRequest, BucketNotHeld, CrdtsyncError, InvalidToken, ValueTooLarge
from crdtsync.handles.batches import DEFAULT_BUCKET
from crdtsync.kernels import field_pack, rows_elements, rows_live, rows_size
from crdtsync.rows.keys import ROW_KEY_MAX, Place, after_name
from crdtsync.service.encode import PACKED, PLAIN, RowEncoder
from crdtsync.service.interceptor import Interceptor, read
from crdtsync.service.places import no_type
from crdtsync.service.values import at
from crdtsync.service.workers import INLINE_BYTES
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.config import ServeConfig
    from crdtsync.node.bucket import Bucket
    from crdtsync.node.node import Node
    from crdtsync.service.operations import Operations
    from crdtsync.service.places import Places

SETS = (BY_NAME["gset"].code, BY_NAME["orset"].code)
MAP = BY_NAME["map"].code
QUICK_ROWS = 256  # rows that a scan may list, or a removal may write, without a worker thread
VALUE_ROWS = 1024  # the same for the rows of one value, which the kernels encode
QUICK_SLICES = 2  # and for the slices of rows in which to find a page of entries
FIRST_ROWS = 16  # in which to look for a live one
QUICK_QUERIES = 16  # queries per request that may run without a worker thread
# Field tags of data.proto: (number << 3) | wire type.
RESULTS, TOKEN, VALUE, ELEMENTS, CURSOR = 0x0A, 0x12, 0x0A, 0x22, 0x12
TRUTHS = {truth: pb.Result(truth=truth).SerializeToString() for truth in (False, True)}
Query = Place | tuple[Place | None, bytes]  # see `RequestReader.queries`


class TooManyRows(Exception):
    """An object has too many rows for a thread that others wait for. Retry on a worker thread."""


class QueryRunner:
    """Runs the queries of one server."""

    def __init__(
        self, node: Node, config: ServeConfig, calls: Interceptor, places: Places, operations: Operations
    ) -> None:
        self._node, self._config, self._calls, self._places, self._operations = node, config, calls, places, operations
        self._split = operations.reader.queries

    def at_once(self, data: bytes) -> bytes | None:
        """Answer a ReadRequest if it is little work. See `local.at_once`."""
        if len(data) > INLINE_BYTES or (split := self._split(data)) is None:
            return None
        name, instance, packed, rest, queries = split
        if name in RESERVED_BUCKETS or (instance and instance != self._calls.instance):
            return None
        options = read(pb.ReadRequest, rest) if rest else None
        return None if options is not None and options.after else self._answer(name, packed, options, queries, True)

    def answer_parsed(self, request: pb.ReadRequest, quick: bool) -> bytes | None:
        """Answer a request that its handler has admitted. With `quick`, return None if it is much work."""
        request.DiscardUnknownFields()  # so that the kernel reads exactly what the handler has checked
        split = self._split(request.SerializeToString())
        assert split is not None
        return self._answer(request.bucket, request.packed, request, split[-1], quick)

    def _answer(
        self, name: str, packed: bool, options: pb.ReadRequest | None, queries: list[Query], quick: bool
    ) -> bytes | None:
        """Raises BadRequest, InvalidKey, ValueTooLarge and KeyLocked."""
        if quick and len(queries) > QUICK_QUERIES:
            return None
        bucket, encoder = self._node.bucket(name or DEFAULT_BUCKET), PACKED if packed else PLAIN
        if options is not None and options.HasField("lock"):
            self._lock(bucket, options.lock)
        results: list[bytes] = []
        left = self._config.message_bytes_max
        for query in queries:
            try:
                if isinstance(query, tuple):
                    result = self._result(bucket, query[0], read(pb.Query, query[1]), encoder, quick)
                else:
                    result = self._value(bucket, query, encoder, quick)
            except TooManyRows:
                return None
            except BucketNotHeld:  # not about this query, and its holders must reach the client
                raise
            except CrdtsyncError as error:
                raise at(f"queries[{len(results)}]", error) from None
            results.append(result)
            if (left := left - len(result)) < 0:
                raise _too_large(len(results))
        if options is not None and options.token:
            results.append(field_pack(TOKEN, bucket.token()))
            if len(results[-1]) > left:
                raise _too_large(len(queries))
        return b"".join(results)

    def _lock(self, bucket: Bucket, lock: pb.Lock) -> None:
        key = self._places.every(pb.Place(key=lock.key)).name
        if lock.release:
            bucket.unlock(key, lock.owner)
        else:
            bucket.lock(key, lock.owner, [])

    def _value(self, bucket: Bucket, place: Place, encoder: RowEncoder, quick: bool) -> bytes:
        rows = bucket.rows(place, VALUE_ROWS + 1 if quick else None)
        if quick and len(rows) > VALUE_ROWS:
            raise TooManyRows
        if (size := rows_size(rows)) > self._config.message_bytes_max:
            raise ValueTooLarge(
                f"The object takes {size:,} bytes, which exceeds the size limit of a response.",
                hint="Read it in parts: elements of a set, fields of a map.",
            )
        return encoder.result(place, rows)

    def _result(self, bucket: Bucket, place: Place | None, query: pb.Query, encoder: RowEncoder, quick: bool) -> bytes:
        """Answer any query. Like `_value`, it returns a field of ReadResponse."""
        what = query.WhichOneof("what")
        if what is None:
            raise BadRequest("The query's `what` is not set.")
        if what in ("value", "exists", "count", "fields") and not getattr(query, what):
            raise BadRequest(f"{what} is false; it is always true.")
        if place is None:
            place = self._places.any(query.place)
        if what == "value":
            return self._value(bucket, place, encoder, quick)
        if what == "exists":
            return field_pack(RESULTS, TRUTHS[_exists(bucket, place, quick)])
        if what != "view":
            return field_pack(RESULTS, self._about_entries(bucket, place, query, what, encoder, quick))
        if quick and query.view == "dump" and bucket.slice(place.prefix, b"", QUICK_ROWS)[1]:
            raise TooManyRows
        return field_pack(RESULTS, field_pack(VALUE, encoder.of(bucket.view(place, query.view))))

    def _about_entries(
        self, bucket: Bucket, place: Place, query: pb.Query, what: str, encoder: RowEncoder, quick: bool
    ) -> bytes:
        """Answer a query about the elements of a set, or the fields of a map."""
        if not place.code:
            raise no_type()
        if what == "fields" and place.code != MAP:
            raise BadRequest("fields needs a map.")
        if place.code not in SETS and (place.code != MAP or what not in ("fields", "elements")):
            raise BadRequest(f"{what} needs a gset or an orset.")
        if what == "contains":
            return TRUTHS[bucket.contains(place, self._operations.element(query.contains, "contains"))]
        if what == "elements":
            return field_pack(ELEMENTS, self._page(bucket, place, query.elements, encoder, quick))
        if what == "fields":
            names = [name.decode() for some in _entries(bucket, place, b"", quick) for name in some]
            return pb.Result(fields=pb.Names(names=names)).SerializeToString()
        if (count := bucket.count_if_quick(place) if quick else bucket.count(place)) is None:
            raise TooManyRows
        return pb.Result(count=count).SerializeToString()

    def _page(self, bucket: Bucket, place: Place, page: pb.Page, encoder: RowEncoder, quick: bool) -> bytes:
        """Return a page of a set's elements or a map's field names. Its cursor points after the last entry."""
        if len(page.after) > ROW_KEY_MAX:
            raise InvalidToken("A cursor of elements is longer than an element may be.")
        start, is_map, limit = place.prefix + page.after if page.after else b"", place.code == MAP, page.limit
        found, room, cursor = list[bytes](), self._config.page_bytes, b""
        for entries in _entries(bucket, place, start, quick):
            # The page ends with the entry that fills it. A name counts one more byte, since it may be empty.
            sizes = list(accumulate(map(add, map(len, entries), repeat(is_map)), initial=0))
            count = min(bisect_left(sizes, room), len(entries))
            count = min(count, limit - len(found)) if limit else count
            found += entries[:count]
            room -= sizes[count]
            if count < len(entries):
                cursor = field_pack(CURSOR, after_name(found[-1]) if is_map else found[-1])
                break
        return (encoder.texts if is_map else encoder.values)(found) + cursor


def _too_large(count: int) -> ValueTooLarge:
    return ValueTooLarge(
        f"The results of the first {count} queries exceed the size limit of a response.",
        hint="Ask for fewer objects at a time; read large sets page by page, with elements.",
    )


def _exists(bucket: Bucket, place: Place, quick: bool) -> bool:
    if not quick:
        return bucket.exists(place)
    for limit in (FIRST_ROWS, QUICK_ROWS):
        rows, more = bucket.slice(place.prefix, b"", limit)
        if (is_live := bool(rows_live(rows))) or not more:
            return is_live
    raise TooManyRows


def _entries(bucket: Bucket, place: Place, start: bytes, quick: bool) -> Iterator[list[bytes]]:
    """Yield slices of a map's field names, or of a set's canonical elements, from `start` on."""
    skip = len(place.prefix)
    if place.code == MAP:
        slices = ([name[skip:] for name in names] for names in bucket.name_slices(place.prefix, start, skip))
    else:
        slices = (rows_elements(rows, skip) for rows in bucket.slices(place.prefix, start))
    for number, entries in enumerate(slices):
        if quick and number == QUICK_SLICES:
            raise TooManyRows
        yield entries
