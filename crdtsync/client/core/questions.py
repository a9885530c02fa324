"""What a client can ask about one place: how each question is sent, and where the response has its answer."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, NamedTuple

from crdtsync.client.core.decode import only_result_in, results_in
from crdtsync.errors import BadFrame
from crdtsync.kernels import field_pack
from crdtsync.rows.keys import Place
from crdtsync.transport.pb import data_pb2 as pb


class Question(NamedTuple):
    """One kind of query."""

    what: bytes  # an encoded Query without its place
    answer_in: Callable[[bytes, Place], Any]  # decodes a ReadResponse. Raises BadFrame or InvalidValue


# The arguments are field tags of Result: (number << 3) | wire type.
_value_in, _truth_in, _count_in, _elements_in = (partial(only_result_in, tag) for tag in (0x0A, 0x10, 0x18, 0x22))
_CONTAINS, _PACKED = 0x22, 0x7A  # of Query and Value


def _page_in(response: bytes, place: Place) -> tuple[list[Any], bytes]:
    found, cursor = _elements_in(response, place)
    if cursor and not found:
        raise BadFrame("The node returned an empty page before the end.")
    return found, cursor


_VALUE = pb.Query(value=True).SerializeToString()
VALUE = Question(_VALUE, lambda response, place: results_in(response, [place], True)[0])
PLAIN_VALUE = Question(_VALUE, lambda response, place: results_in(response, [place], False)[0])  # as in a listing
EXISTS = Question(pb.Query(exists=True).SerializeToString(), _truth_in)
COUNT = Question(pb.Query(count=True).SerializeToString(), _count_in)


def contains(element: bytes) -> Question:
    """Ask whether a set has an element, given in canonical bytes."""
    return Question(field_pack(_CONTAINS, field_pack(_PACKED, element)), _truth_in)


@lru_cache(maxsize=32)
def view(name: str) -> Question:
    """Ask for a named view of an object, or for its "ttl"."""
    return Question(pb.Query(view=name).SerializeToString(), _value_in)


@lru_cache(maxsize=32)
def entries(after: bytes, limit: int = 0) -> Question:
    """Ask for a page of a set's canonical elements, or of a map's field names. The answer is those and a cursor."""
    return Question(pb.Query(elements=pb.Page(after=after, limit=limit)).SerializeToString(), _page_in)
