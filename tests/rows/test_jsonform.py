"""The JSON form of values: every storable value round-trips exactly, and invalid input is rejected."""

from __future__ import annotations

import json
from datetime import UTC, date, time, timedelta, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdtsync.errors import InvalidValue
from crdtsync.rows import jsonform, values

TEXT = st.text(st.characters(exclude_categories=["Cs"]), max_size=8)
ZONES = st.timedeltas(-timedelta(hours=20), timedelta(hours=20)).map(timezone)
PLAIN = (
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | TEXT | st.binary(max_size=8) | st.uuids()
    | st.datetimes() | st.datetimes(timezones=ZONES) | st.decimals(allow_nan=False)
    | st.dates() | st.times() | st.times(timezones=ZONES) | st.timedeltas()
)  # fmt: skip
NAMES = TEXT | st.sampled_from(["$dict", "$bytes", "$", "a"])
VALUES = st.recursive(
    PLAIN | st.sets(PLAIN | st.frozensets(PLAIN, max_size=2), max_size=3),
    lambda one: st.lists(one, max_size=3) | st.tuples(one, one) | st.dictionaries(NAMES, one, max_size=3),
)


@given(VALUES)
def test_every_value_round_trips_exactly(value: Any) -> None:
    text = jsonform.dumps(value)
    assert "\n" not in text
    payload = values.encode(value, 64, 2**24)
    assert values.encode(jsonform.loads(text), 64, 2**24) == payload


def test_very_large_integers_round_trip() -> None:
    for value in (10**3999, -(10**5000), 2**13_000, 2**20_000 - 1):
        assert jsonform.loads(jsonform.dumps(value)) == value


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (1.0, "1.0"),
        (1, "1"),
        ("é", '"é"'),
        (b"\0\1", '{"$bytes":"AAE="}'),
        ((1, None), '{"$tuple":[1,null]}'),
        (Decimal("1.50"), '{"$decimal":"1.50"}'),
        (UUID(int=7), '{"$uuid":"00000000-0000-0000-0000-000000000007"}'),
        (float("-inf"), '{"$float":"-Infinity"}'),
        ({"$x": 1}, '{"$dict":{"$x":1}}'),
        ({2, 1}, '{"$set":[1,2]}'),
        (frozenset("ba"), '{"$frozenset":["a","b"]}'),
        (date(2026, 1, 31), '{"$date":"2026-01-31"}'),
        (time(9, 30, tzinfo=UTC), '{"$time":"09:30:00+00:00"}'),
        (timedelta(days=1, seconds=30), '{"$timedelta":"P1DT30S"}'),
        (timedelta(seconds=-0.5), '{"$timedelta":"-PT0.5S"}'),
    ],
)
def test_json_form_of_each_type_is_fixed(value: Any, text: str) -> None:
    assert jsonform.dumps(value) == text


def test_other_spellings_of_times_durations_and_sets_are_read() -> None:
    text = '[{"$time":"09:30Z"},{"$timedelta":"PT1H30M"},{"$set":[2,1,2]}]'
    assert jsonform.loads(text) == [time(9, 30, tzinfo=UTC), timedelta(minutes=90), {1, 2}]


@pytest.mark.parametrize(
    "text",
    [
        "", "{", "NaN", "Infinity", "-Infinity", "1e999", '{"a":1,"a":2}', '{"$nope":1}', '{"$bytes":"AAE=","x":1}',
        '{"$bytes":"*"}', '{"$bytes":1}', '{"$uuid":"x"}', '{"$decimal":"NaN"}', '{"$decimal":"1_0"}', '{"$int":"7"}',
        '{"$float":"1"}', '{"$datetime":"yesterday"}', '{"$tuple":{}}', '{"$dict":[]}', "[" * 100_000, "1" * 5000,
        '{"$set":[1,true]}', '{"$set":[[1]]}', '{"$frozenset":[{"$set":[]}]}', '{"$date":"2026-02-30"}',
        '{"$date":"2026-01-31T10:00:00"}', '{"$date":"20260131"}', '{"$time":"24:00"}', '{"$time":"10:00:00.1234567"}',
        '{"$time":"10:00+24:00"}', '{"$timedelta":"P1M"}', '{"$timedelta":"PT0.0000001S"}', '{"$timedelta":"P"}',
        '{"$timedelta":"P9999999999D"}', '{"$timedelta":30}',
    ],
)  # fmt: skip
def test_invalid_text_is_rejected(text: str) -> None:
    with pytest.raises(InvalidValue):
        jsonform.loads(text)


def test_output_is_standard_json() -> None:
    assert json.loads(jsonform.dumps({"a": [1, {"b": (2,)}]})) == {"a": [1, {"b": {"$tuple": [2]}}]}


@pytest.mark.parametrize("depth", [300, 900, 3_000, 100_000])
@pytest.mark.parametrize(("left", "right"), [("[", "]"), ('{"a":', "}"), ('{"$tuple":[', "]}")])
def test_excessive_nesting_is_rejected(depth: int, left: str, right: str) -> None:
    with pytest.raises(InvalidValue, match=r"Invalid value|nests too deep"):
        values.encode(jsonform.loads(left * depth + "1" + right * depth), 64, 2**24)
