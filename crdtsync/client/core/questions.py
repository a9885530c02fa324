"""What a client can ask about one place: how each question is sent, and where the response has its answer."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple

from crdtsync.client.core.decode import plain, read, results_in
from crdtsync.errors import BadFrame
from crdtsync.rows.keys import Place
from crdtsync.transport.pb import data_pb2 as pb


class Question(NamedTuple):
    """One kind of query."""

    what: bytes  # an encoded Query without its place
    answer_in: Callable[[bytes, Place], Any]  # decodes a ReadResponse. Raises BadFrame or InvalidValue


def _result(response: bytes) -> pb.Result:
    results = read(pb.ReadResponse, response).results
    if len(results) != 1:
        raise BadFrame(f"The node returned {len(results)} results for one query.")
    return results[0]


def _truth(response: bytes, place: Place) -> bool:
    return _result(response).truth


_VALUE = pb.Query(value=True).SerializeToString()
VALUE = Question(_VALUE, lambda response, place: results_in(response, [place], True)[0])
PLAIN_VALUE = Question(_VALUE, lambda response, place: results_in(response, [place], False)[0])  # as in a listing
EXISTS = Question(pb.Query(exists=True).SerializeToString(), _truth)
COUNT = Question(pb.Query(count=True).SerializeToString(), lambda response, _: _result(response).count)


def contains(element: bytes) -> Question:
    """Ask whether a set has an element, given in canonical bytes."""
    return Question(pb.Query(contains=pb.Value(packed=element)).SerializeToString(), _truth)


@lru_cache(maxsize=32)
def view(name: str) -> Question:
    """Ask for a named view of an object, or for its "ttl"."""
    return Question(pb.Query(view=name).SerializeToString(), lambda response, _: plain(_result(response).value))


def entries(after: bytes, limit: int = 0) -> Question:
    """Ask for a page of a set's elements, or of a map's field names. The answer is an Elements message."""
    query = pb.Query(elements=pb.Page(after=after, limit=limit))
    return Question(query.SerializeToString(), lambda response, _: _result(response).elements)
