"""Reads that handles do not offer: all types at a place, and paged scans with cursors."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from crdtsync.client.core.decode import plain, read
from crdtsync.client.core.retry import Call
from crdtsync.client.core.rpcs import digest_of
from crdtsync.client.sync.connection import connection_of
from crdtsync.datatypes.registry import BY_NAME
from crdtsync.errors import BadFrame, BucketNotHeld, InvalidToken
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.client.sync.bucket import RemoteBucket
    from crdtsync.client.sync.client import Client
    from crdtsync.node import Bucket

SETS = ("gset", "orset")
DEADLINE = "deadline"  # in an export file, the type of an object whose value is the expiry time of its key or field


class Object(NamedTuple):
    """One object and its location."""

    key: str
    path: tuple[str, ...]
    type: str
    value: Any
    beside: str = ""  # if concurrent writers gave its field several types: the type that is listed first


class ScanPage(NamedTuple):
    """One page of a scan."""

    items: list[pb.Item]
    cursor: bytes  # the start of the next page; empty after the last
    deadlines: bool = False  # whether an item may have a deadline


def has_dump(kind: str) -> bool:
    """Return whether a type is exported as the entries of its dump, because its value is not its full state."""
    return kind in BY_NAME and BY_NAME[kind].dump is not None


# ---- single places


def handle(bucket: RemoteBucket | Bucket, key: str, fields: Sequence[str], kind: str) -> Any:
    """Return the handle of the object under a key, or in a field of the key's map."""
    holder: Any = bucket
    for name in (key, *fields)[:-1]:
        holder = holder.map(name)
    return getattr(holder, kind)((key, *fields)[-1])


def objects(bucket: RemoteBucket, key: str, path: Sequence[str], kind: str | None = None) -> list[Object]:
    """Return all objects at a place, sorted by type, or only that of `kind`. Raises InvalidKey or ValueTooLarge."""
    if kind is None:
        (result,) = run_queries(bucket, [pb.Query(place=pb.Place(key=key, path=path), value=True)])
        return [Object(key, tuple(path), item.type, plain(item.value)) for item in result.objects.items]
    place = pb.Place(key=key, path=path, type=kind)  # objects of other types may be too large to return
    exists_query = pb.Query(place=place, exists=True)  # before and after: a missing object also returns a value
    before, read_value, after = run_queries(bucket, [exists_query, pb.Query(place=place, value=True), exists_query])
    return [Object(key, tuple(path), kind, plain(read_value.value))] if before.truth and after.truth else []


def run_queries(bucket: RemoteBucket, queries: list[pb.Query]) -> Sequence[pb.Result]:
    """Run queries in one call and return their results. Raises the node's error."""
    request = pb.ReadRequest(bucket=bucket.name, queries=queries, packed=True)
    (answer,) = _call(bucket, Call("Read", request.SerializeToString(), bucket=bucket.name))
    results = read(pb.ReadResponse, answer).results
    if len(results) != len(queries):
        raise BadFrame(f"The node returned {len(results)} results for {len(queries)} queries.")
    return results


def _call(bucket: RemoteBucket, call: Call) -> list[bytes]:
    conn = connection_of(bucket)
    _, answers, _ = conn.run(conn.caller.make(call))
    return answers


# ---- digests


def is_partial(client: Client) -> bool:
    """Return whether the client's node, or a member of its cluster, holds only some buckets."""
    return connection_of(client).caller.nodes.current.instance.partial


def bucket_digests(client: Client, names: Iterable[str] | None = None) -> dict[str, str]:
    """Return the digests of those buckets that the client's own node holds. None: all that it has rows of."""
    conn, found = connection_of(client), dict[str, str]()
    for wanted in [[]] if names is None else [[name] for name in names]:
        call = Call("Position", pb.PositionRequest(buckets=wanted).SerializeToString())  # no bucket: not routed
        with suppress(BucketNotHeld):
            _, [answer], _ = conn.run(conn.caller.make(call))
            found |= {each.bucket: digest_of(each) for each in read(pb.PositionResponse, answer).buckets}
    return found


# ---- scans


def scan(bucket: RemoteBucket, prefix: str, cursor: bytes, limit: int, kind: str | None = None) -> ScanPage:
    """Return at most `limit` objects after `cursor`, sorted by key and then type."""
    items: list[pb.Item] = []
    while len(items) < limit:
        found = _page(bucket, prefix, cursor, limit - len(items), kind)
        items += found.items
        cursor = found.cursor
        if not cursor:
            break
    return ScanPage(items, cursor)


def _page(bucket: RemoteBucket, prefix: str, cursor: bytes, limit: int, kind: str | None) -> ScanPage:
    request = pb.ScanRequest(
        bucket=bucket.name, prefix=prefix, cursor=cursor, limit=limit, type=kind or "", packed=True
    )
    conn = connection_of(bucket)
    call = Call("Scan", request.SerializeToString(), bucket=bucket.name, pages=True)
    _, answers, complete = conn.run(conn.caller.make(call))
    responses = [read(pb.ScanResponse, answer) for answer in answers]
    items = [item for response in responses for item in response.items]
    more = responses and (not complete or len(items) >= limit)
    return ScanPage(items, responses[-1].cursor if more else b"", any(each.deadlines for each in responses))


def pages(bucket: RemoteBucket, prefix: str, cursor: bytes, limit: int) -> Iterator[ScanPage]:
    """Yield all pages after a cursor."""
    while True:
        found = _page(bucket, prefix, cursor, limit, None)
        yield found
        cursor = found.cursor
        if not cursor:
            return


def listed(item: pb.Item) -> Object:
    """Convert a scan item. Its value is None if it was too large for the response."""
    return Object(item.key, (), item.type, None if item.omitted else plain(item.value))


def parse_cursor(text: str | None) -> bytes:
    """Parse a cursor formatted by `format_cursor`. Raises InvalidToken."""
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), b"-_", validate=True) if text else b""
    except (binascii.Error, ValueError):
        raise InvalidToken("The cursor is not valid.", hint="Pass the cursor of an earlier scan unchanged.") from None


def format_cursor(cursor: bytes) -> str:
    """Format a cursor as URL-safe text."""
    return base64.urlsafe_b64encode(cursor).decode().rstrip("=")
