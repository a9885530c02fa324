"""The features that a row requires, and the error raised when a member lacks one."""

from __future__ import annotations

import datetime

import pytest

from crdtsync import kernels
from crdtsync.datatypes import features
from crdtsync.datatypes.registry import TYPES, TypeInfo
from crdtsync.errors import UnsupportedByMember
from crdtsync.rows.values import encode
from crdtsync.transport.field_codecs import read_features

DATE = encode(datetime.date(2024, 2, 29))
PRESENT = kernels.presence_add(None, 0, 1)


def register(payload: bytes | None) -> bytes:
    return kernels.latest_set(None, 0, 1, 1, payload)


ROWS = {
    "a plain value": (b"k\0l", register(encode("text")), []),
    "a datetime": (b"k\0l", register(encode(datetime.datetime(2024, 2, 29, tzinfo=datetime.UTC))), []),
    "bytes that look like a date": (b"k\0l", register(encode([DATE])), []),
    "a deleted register": (b"k\0l", register(None), []),
    "a flag": (b"k\0f", PRESENT, []),
    "a counter": (b"k\0p\0\0\0\0", kernels.cell_add(None, 0, 1, 1, 0), []),
    "a register in a map": (b"k\0mfield\0l", register(DATE), ["value.date"]),
    "nested values": (b"k\0l", register(encode({"a": [{datetime.timedelta(1)}]})), ["value.set", "value.timedelta"]),
    "a multi-value register": (b"k\0v", kernels.values_set(None, 0, 1, DATE), ["value.date"]),
    "an element": (b"k\0s" + DATE, PRESENT, ["value.date"]),
    "a removed element": (b"k\0o" + DATE, kernels.presence_remove(PRESENT, 0, 2), ["value.date"]),
}


@pytest.mark.parametrize("name", ROWS)
def test_features_of_a_row(name: str) -> None:
    rowkey, image, expected = ROWS[name]
    assert sorted(features.of_row(rowkey, image)) == expected


def test_every_extension_type_needs_a_feature_that_is_advertised() -> None:
    assert read_features(" ".join(features.SUPPORTED), "features") == features.SUPPORTED
    for code, info in TYPES.items():
        assert bool(info.feature) == code.isupper()
        if info.feature:
            assert info.feature in features.SUPPORTED and info.feature in refusal_for(info)
            assert info.system or f"the type {info.name} in key 'k'" in refusal_for(info)


def refusal_for(info: TypeInfo) -> str:
    rowkey = (b"\0" if info.system else b"k\0") + info.code + b"\0"
    with pytest.raises(UnsupportedByMember) as raised:
        features.FeatureGaps({"old": {info.feature}}).guard([rowkey], [PRESENT])
    return raised.value.message


def test_a_refusal_names_only_the_members_that_lack_the_feature() -> None:
    gaps = features.FeatureGaps({"other": {"value.set"}} | {name: {"value.date"} for name in "abcde"})
    gaps.guard([b"k\0l"], [register(encode(datetime.time(12)))])
    with pytest.raises(UnsupportedByMember, match="member 'a', 'b', 'c' and 2 more cannot read a date value"):
        gaps.guard([b"k\0l"], [register(DATE)])
