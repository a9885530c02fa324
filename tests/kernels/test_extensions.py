"""Datetimes, dates, Decimals and UUIDs: the kernels agree with the general encoder and decoder."""

from __future__ import annotations

import decimal
import struct
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crdtsync import kernels
from crdtsync.rows import values
from tests.lengths import cases

ALMOST_A_DAY = timedelta(days=1, microseconds=-1)
ZONES = st.none() | st.just(UTC) | st.timedeltas(-ALMOST_A_DAY, ALMOST_A_DAY).map(timezone)
DECIMALS = st.builds(
    lambda sign, digits, exponent: Decimal((sign, digits, exponent)),
    st.integers(0, 1),
    st.lists(st.integers(0, 9), min_size=1, max_size=20),
    st.integers(-30, 30) | st.integers(-999_999, 999_999),
)


class Zone(tzinfo):
    """A time zone whose offset is `offset(moment)`."""

    def __init__(self, offset):
        self.offset = offset

    def utcoffset(self, moment):
        return self.offset(moment)


def row_of(payload):
    return kernels.latest_set(None, 0, 1, 1, payload)


def outcome(read, *arguments):
    try:
        return repr(read(*arguments))
    except (ValueError, ArithmeticError) as error:
        return type(error)


def check(value):
    payload = values.encode(value)
    assert kernels.value_pack(value, len(payload)) == payload
    assert kernels.value_pack(value, len(payload) - 1) is None
    assert repr(kernels.registers_read([row_of(payload)], values.load)) == repr([values.load(payload)])


@given(st.datetimes(timezones=ZONES) | st.dates() | DECIMALS | st.uuids())
@settings(max_examples=cases(500))
def test_values_have_their_canonical_bytes(value):
    check(value)


def test_the_ends_of_months_and_of_the_calendar():
    for year in (1, 4, 100, 400, 1900, 1969, 1970, 2000, 2023, 2024, 2100, 9999):
        for day in range(date(year, 1, 1).toordinal(), date(year, 12, 31).toordinal() + 1):
            check(date.fromordinal(day))
    for moment in (datetime.min, datetime.max, datetime(1969, 12, 31, 23, 59, 59, 999_999)):
        for zone in (None, UTC, timezone(ALMOST_A_DAY), timezone(-ALMOST_A_DAY)):
            check(moment.replace(tzinfo=zone))


def test_a_zone_is_asked_for_the_offset_of_each_moment():
    for fold in (0, 1):
        check(datetime(2025, 10, 26, 2, 30, fold=fold, tzinfo=Zone(lambda moment: timedelta(hours=2 - moment.fold))))
    check(datetime(2025, 1, 1, tzinfo=Zone(lambda moment: None)))


@pytest.mark.parametrize("capitals", [0, 1])
def test_decimals_do_not_depend_on_the_context(capitals):
    texts = ("0", "-0", "0.000", "0E+5", "-0E-9", "0.00120", "1.5E+30", "1E-999999", "9" * 200, "0.000" + "9" * 200)
    with decimal.localcontext(prec=3, capitals=capitals):
        for text in texts:
            check(Decimal(text))


def test_unusual_values_are_left_to_the_general_encoder():
    class Moment(datetime):
        pass

    texts = ("NaN", "-sNaN", "Infinity", "-Infinity", "1E1000000", "1.5E-999999", "1E999999999999999999", "9" * 201)
    zones = (Zone(lambda moment: 1 / 0), Zone(lambda moment: 5), Zone(lambda moment: timedelta(days=1)))
    for value in (*map(Decimal, texts), *(datetime(2025, 1, 1, tzinfo=zone) for zone in zones), Moment(2025, 1, 1)):
        assert kernels.value_pack(value, 1000) is None


NUMBERS = st.integers(-(2**63), 2**63 - 1) | st.integers(-(2**37), 2**37)
PAYLOADS = st.one_of(
    st.builds(lambda wall, offset: b"\xd8\x04" + struct.pack(">qq", wall, offset), NUMBERS, NUMBERS),
    NUMBERS.map(lambda wall: b"\xd7\x03" + struct.pack(">q", wall)),
    st.integers(-(2**31), 2**31 - 1).map(lambda day: b"\xd6\x07" + struct.pack(">i", day)),
    st.builds(lambda code, data: bytes((0xC7, len(data), code)) + data, st.integers(3, 7), st.binary(max_size=17)),
    st.builds(bytes.__add__, st.sampled_from([b"\xc4", b"\xc5\0", b"\xc7", b"\xd4", b"\xd5"]), st.binary(max_size=4)),
    st.binary(max_size=300).map(values.encode),
)


@given(PAYLOADS)
@settings(max_examples=cases(500))
def test_any_payload_is_decoded_or_refused_as_by_the_general_decoder(payload):
    expected = outcome(lambda: [None, values.load(payload), None])
    assert outcome(kernels.registers_read, [None, row_of(payload), row_of(None)], values.load) == expected
