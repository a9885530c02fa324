"""Shared checks of the join and codec laws."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

from tests.lengths import cases

State = TypeVar("State")


def seeds(count: int) -> range:
    """Return seeds for random histories, scaled by `cases`."""
    return range(cases(count))


def outcome(call: Callable[..., Any], *args: Any) -> tuple[str, Any]:
    """Return a call's result or error in a comparable form."""
    try:
        result = call(*args)
    except (ValueError, TypeError, OverflowError, LookupError) as error:
        return type(error).__name__, str(error)
    return type(result).__name__, result


def check_join_laws(join: Callable[[State, State], State], states: Sequence[State]) -> None:
    """Assert that `join` is commutative, associative, idempotent and inflationary on all triples of `states`."""
    for x in states:
        assert join(x, x) == x, "not idempotent"
        for y in states:
            xy = join(x, y)
            assert xy == join(y, x), "not commutative"
            assert join(x, xy) == xy == join(xy, y), "not inflationary"
            for z in states:
                assert join(xy, z) == join(x, join(y, z)), "not associative"


def check_any_order(
    join: Callable[[State, State], State], states: Sequence[State], orders: Iterable[Sequence[int]]
) -> None:
    """Assert that joining `states` in each of `orders`, which may repeat states, gives the same result."""
    results = []
    for order in orders:
        joined = states[order[0]]
        for number in order[1:]:
            joined = join(joined, states[number])
        results.append(joined)
    assert all(result == results[0] for result in results)


def check_round_trip(encode: Callable[[Any], bytes], decode: Callable[[bytes], Any], value: Any) -> None:
    """Assert that `value` survives a round trip and re-encodes to the same bytes."""
    data = encode(value)
    assert decode(data) == value
    assert encode(decode(data)) == data
