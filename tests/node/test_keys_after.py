"""`keys(prefix, after=...)` resumes a listing without reading the earlier keys."""

from __future__ import annotations

import pytest

from crdtsync.errors import InvalidKey
from crdtsync.storage.bucket import Bucket

NAMES = sorted(["a", "a\x01", "a\x01b", "a b", "ab", "b", "é"], key=str.encode)


@pytest.mark.parametrize("checkpointed", [False, True])
def test_only_greater_keys_are_listed(open_node, checkpointed):
    node = open_node()
    for name in NAMES:
        node.map(name).update({"x": 1, "y": 2})
        node.orset(name).add(name)
    if checkpointed:
        node._store.checkpoint()
    for prefix in ("", "a", "b"):
        for after in ("", "A", "aa", "\U0001f600", *NAMES):
            expected = [name for name in NAMES if name.startswith(prefix) and name.encode() > after.encode()]
            assert list(node.keys(prefix, after=after)) == expected
            assert list(node.bucket("default").keys(prefix, after)) == expected


@pytest.mark.parametrize("checkpointed", [False, True])
@pytest.mark.parametrize("among_them", ["nothing", "a deleted one", "a second type", "a map of registers"])
def test_each_register_is_listed_once_across_slices(node, monkeypatch, checkpointed, among_them):
    monkeypatch.setattr("crdtsync.node.bucket.SLICE", 3)
    expected = sorted([*NAMES, "l", "ll"], key=str.encode)
    node.set_many(expected, expected)
    if among_them == "a deleted one":
        node.lwwregister(expected.pop(2)).clear()
    elif among_them == "a second type":
        for name in expected[2:5]:
            node.mvregister(name).set(1)
    elif among_them == "a map of registers":
        node.map(expected[3]).update({"x": 1, "y": 2, "z": 3})
    if checkpointed:
        node._store.checkpoint()
    assert list(node.keys()) == expected


def test_earlier_keys_are_not_read(node, monkeypatch):
    node.update_many({f"k{number:04}": {"x": 1} for number in range(3000)})
    scan_page, read = Bucket.scan_page, []

    def counted(*arguments):
        rows, more = scan_page(*arguments)
        read.extend(rows)
        return rows, more

    monkeypatch.setattr(Bucket, "scan_page", counted)
    assert list(node.keys("k", after="k2997")) == ["k2998", "k2999"]
    assert len(read) == 2


@pytest.mark.parametrize("after", [None, b"a", "a\0", "a" * 256])
def test_an_invalid_key_is_refused_at_the_call(node, after):
    with pytest.raises(InvalidKey, match="after"):
        node.keys(after=after)
