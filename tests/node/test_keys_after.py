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
