"""Dates, durations, sets and converted values through handles and bulk calls."""

from __future__ import annotations

from datetime import UTC, date, datetime, time, timedelta
from http import HTTPStatus

import numpy as np
import pytest

from crdtsync.errors import InvalidValue
from tests.handles.conftest import Data

HASHABLE = [date(2026, 1, 31), time(9, 30), time(9, 30, tzinfo=UTC), timedelta(days=-1), frozenset({1, "a"})]


def test_registers_and_sets_hold_extended_types(node: Data) -> None:
    for value in [*HASHABLE, {1, 2}]:
        node.lwwregister("r").set(value)
        found = node.lwwregister("r").value
        assert (type(found), found) == (type(value), value)
    node.orset("s").update([*HASHABLE, HTTPStatus.OK])
    assert node.orset("s").value == {*HASHABLE, 200}
    assert np.int64(200) in node.orset("s")


def test_an_error_names_the_path(node: Data) -> None:
    with pytest.raises(InvalidValue, match=r'at \["lines"\]\[1\]'):
        node.lwwregister("r").set({"lines": [1, object()]})
    with pytest.raises(InvalidValue, match=r'values\[1\].*at \["a"\]'):
        node.set_many(["r", "s"], [1, {"a": object()}])
    assert list(node.keys()) == []


def test_bulk_calls_accept_extended_types(node: Data) -> None:
    columns = [
        (np.array(["2026-01-31", "NaT"], "M8[D]"), [date(2026, 1, 31), None]),
        (np.array(["2026-01-31T09:30", "NaT"], "M8[ns]"), [datetime(2026, 1, 31, 9, 30), None]),
        (np.array([1000, 0], "m8[ns]"), [timedelta(microseconds=1), timedelta(0)]),
        ([np.int8(1), {HTTPStatus.OK}], [1, {200}]),
    ]
    for column, expected in columns:
        node.set_many(["a", "b"], column)
        assert node.read_many(["a", "b"], type="lwwregister").tolist() == expected
