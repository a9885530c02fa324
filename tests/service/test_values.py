"""Values round-trip through protobuf to the same canonical bytes."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings

from crdtsync.client.core.decode import plain
from crdtsync.errors import InvalidValue
from crdtsync.rows.values import encode
from crdtsync.service.values import Limits, from_payload, make_value, read_value
from crdtsync.transport.pb import data_pb2 as pb
from tests.lengths import cases
from tests.rows.test_values import anything

LIMITS = Limits(16, 1 << 20)


@settings(max_examples=cases(100))
@given(anything)
def test_every_value_survives_the_wire(value: Any) -> None:
    payload = encode(value)
    message = pb.Value.FromString(make_value(value).SerializeToString())
    assert LIMITS.payload(message, "argument") == payload
    assert LIMITS.payload(from_payload(payload), "argument") == payload
    assert LIMITS.payload(pb.Value(packed=payload), "argument") == payload
    assert encode(plain(pb.Value(packed=payload))) == payload  # the client asks for packed values
    nested = pb.Value(list=pb.Values(values=[pb.Value(packed=payload)]))
    assert Limits(17, 1 << 20).payload(nested, "argument") == encode([value], 17)


def test_invalid_value_error_gives_its_path() -> None:
    inner = pb.Value(list=pb.Values(values=[pb.Value(integer=1), pb.Value()]))
    message = pb.Value(dict=pb.Fields(fields={"k": pb.Value(tuple=pb.Values(values=[inner]))}))
    with pytest.raises(InvalidValue, match=r"^argument\['k'\]\[0\]\[1\]: No kind of value is set"):
        read_value(message, "argument")


@pytest.mark.parametrize("text", ["2026-01-31T23:59:59Z", "2026-01-31T23:59:59.5+02:00", "2026-01-31T23:59:59"])
def test_timestamp_formats_of_other_languages_are_accepted(text: str) -> None:
    assert read_value(pb.Value(timestamp=text), "argument").year == 2026


@pytest.mark.parametrize(
    "message",
    [
        pb.Value(date="2026-1-31"),
        pb.Value(time="9:30"),
        pb.Value(time="09:30:00.123456789"),
        pb.Value(duration=pb.Duration(microseconds=1_000_000)),
        pb.Value(duration=pb.Duration(seconds=2**62)),
        pb.Value(set=pb.Values(values=[pb.Value(integer=1), pb.Value(real=1.0)])),
        pb.Value(frozen_set=pb.Values(values=[pb.Value(list=pb.Values())])),
    ],
)
def test_bad_dates_durations_and_sets_are_refused(message: pb.Value) -> None:
    with pytest.raises(InvalidValue, match=r"^argument\[0\]: "):
        LIMITS.payload(pb.Value(list=pb.Values(values=[message])), "argument")
