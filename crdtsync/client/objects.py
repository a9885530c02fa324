"""Reading beyond what handles offer: every type at a place, and a listing page by page."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from crdtsync.client.core.decode import plain, read
from crdtsync.client.core.retry import Call
from crdtsync.client.sync.connection import line_of
from crdtsync.datatypes.registry import BY_NAME
from crdtsync.errors import BadFrame, InvalidToken
from crdtsync.transport.pb import data_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.client.sync.bucket import RemoteBucket
    from crdtsync.node import Bucket

SETS = ("gset", "orset")
DEADLINE = "deadline"  # in a file, the type of an object whose value is the time at which its key or field expires


class Object(NamedTuple):
    """One object, with the fields that lead to it."""

    key: str
    path: tuple[str, ...]
    type: str
    value: Any
    beside: str = ""  # the type that its field is told with first, where two writers gave it several at the same time


class Found(NamedTuple):
    """One page of a listing."""

    items: list[pb.Item]
    cursor: bytes  # where the next one begins; empty: this was the last
    deadlines: bool = False  # whether an item may have a deadline


def has_dump(kind: str) -> bool:
    """Whether a file holds an object of this type as the entries of its dump, since its value is not all its state."""
    return kind in BY_NAME and BY_NAME[kind].dump is not None


# ---- single places


def handle(bucket: RemoteBucket | Bucket, key: str, fields: Sequence[str], kind: str) -> Any:
    """The handle of an object under a key, or in a field of the map there."""
    holder: Any = bucket
    for name in (key, *fields)[:-1]:
        holder = holder.map(name)
    return getattr(holder, kind)((key, *fields)[-1])


def objects(bucket: RemoteBucket, key: str, path: Sequence[str], kind: str | None = None) -> list[Object]:
    """Every object at a place, or that of one type, in the order of types.  Raises InvalidKey, ValueTooLarge."""
    if kind is None:
        (result,) = ask(bucket, [pb.Query(place=pb.Place(key=key, path=path), value=True)])
        return [Object(key, tuple(path), item.type, plain(item.value)) for item in result.objects.items]
    place = pb.Place(key=key, path=path, type=kind)  # others may be too large to be told
    there = pb.Query(place=place, exists=True)  # twice: a value is told of what is not there, too
    before, told, after = ask(bucket, [there, pb.Query(place=place, value=True), there])
    return [Object(key, tuple(path), kind, plain(told.value))] if before.truth and after.truth else []


def ask(bucket: RemoteBucket, queries: list[pb.Query]) -> Sequence[pb.Result]:
    """The results of queries, from one call.  Raises what the node refuses."""
    request = pb.ReadRequest(bucket=bucket.name, queries=queries, packed=True)
    (answer,) = _call(bucket, Call("Read", request.SerializeToString()))
    results = read(pb.ReadResponse, answer).results
    if len(results) != len(queries):
        raise BadFrame(f"A node answers {len(queries)} queries with {len(results)} results.")
    return results


def _call(bucket: RemoteBucket, call: Call) -> list[bytes]:
    line = line_of(bucket)
    _, answers, _ = line.run(line.caller.make(call))
    return answers


# ---- listings


def scan(bucket: RemoteBucket, prefix: str, cursor: bytes, limit: int, kind: str | None = None) -> Found:
    """At most `limit` objects behind `cursor`, in the order of keys, then of types."""
    items: list[pb.Item] = []
    while len(items) < limit:
        found = _page(bucket, prefix, cursor, limit - len(items), kind)
        items += found.items
        cursor = found.cursor
        if not cursor:
            break
    return Found(items, cursor)


def _page(bucket: RemoteBucket, prefix: str, cursor: bytes, limit: int, kind: str | None) -> Found:
    request = pb.ScanRequest(
        bucket=bucket.name, prefix=prefix, cursor=cursor, limit=limit, type=kind or "", packed=True
    )
    line = line_of(bucket)
    _, answers, complete = line.run(line.caller.make(Call("Scan", request.SerializeToString(), pages=True)))
    responses = [read(pb.ScanResponse, answer) for answer in answers]
    items = [item for response in responses for item in response.items]
    more = responses and (not complete or len(items) >= limit)
    return Found(items, responses[-1].cursor if more else b"", any(each.deadlines for each in responses))


def pages(bucket: RemoteBucket, prefix: str, cursor: bytes, limit: int) -> Iterator[Found]:
    """All pages from a cursor on."""
    while True:
        found = _page(bucket, prefix, cursor, limit, None)
        yield found
        cursor = found.cursor
        if not cursor:
            return


def listed(item: pb.Item) -> Object:
    """An object as a listing tells it; the value is None when it is too large for that."""
    return Object(item.key, (), item.type, None if item.omitted else plain(item.value))


def cursor_of(text: str | None) -> bytes:
    """The cursor of what `text_of` made.  Raises InvalidToken."""
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), b"-_", validate=True) if text else b""
    except (binascii.Error, ValueError):
        raise InvalidToken("This is no cursor.", hint="Pass on what an earlier scan told, as it was.") from None


def text_of(cursor: bytes) -> str:
    """A cursor as text."""
    return base64.urlsafe_b64encode(cursor).decode().rstrip("=")
