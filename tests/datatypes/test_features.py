"""The features that a row requires, and the error raised when a member lacks one."""

from __future__ import annotations

import pytest

from crdtsync import kernels
from crdtsync.datatypes import features
from crdtsync.datatypes.registry import TYPES, TypeInfo
from crdtsync.errors import UnsupportedByMember
from crdtsync.transport.field_codecs import read_features

PRESENT = kernels.presence_add(None, 0, 1)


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
    gaps = features.FeatureGaps({"other": {"ranked"}} | {name: {"ledger"} for name in "abcde"})
    gaps.guard([b"k\0f"], [PRESENT])
    with pytest.raises(UnsupportedByMember, match="member 'a', 'b', 'c' and 2 more cannot read the type ledger"):
        gaps.guard([b"k\0mfield\0L\0"], [PRESENT])
