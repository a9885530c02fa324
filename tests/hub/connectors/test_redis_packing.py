"""The compiled MSET of the Redis cache against `store`, which takes what it declines.  No server runs."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests import laws

pytest.importorskip("redis")
pytest.importorskip("hiredis")

from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.redis import cache
from crdtsync.hub.connectors.redis.client import pack
from crdtsync.hub.connectors.redis.settings import RedisOptions
from crdtsync.hub.spec import Flow

FLOW = Flow("cache", "item", "out", resource="é:{key}:json", options=RedisOptions(mode="write-through"))
TEXTS = st.text(max_size=5) | st.text("a'\"\\\n\0\x1f\x7f/", max_size=5) | st.just("x" * 700)
VALUES = st.one_of(TEXTS, st.integers(), st.sampled_from([None, True, 1.5, -(2**63), 2**63, [1], {"a": b"b"}]))
DATA = st.dictionaries(TEXTS | st.sampled_from(["id", 1]), VALUES, max_size=3)


@settings(max_examples=laws.cases(200), deadline=None)
@given(st.dictionaries(TEXTS, st.none() | DATA | DATA, max_size=4))
def test_both_pack_the_same_commands(records):
    writes = [Write(key, {"id": key}, data or {}, data or {}, data is None) for key, data in records.items()]
    assert cache.packed_store(FLOW, writes) == [pack(command) for command in cache.store(FLOW, writes)]


def test_ordinary_records_need_no_python(monkeypatch):
    monkeypatch.delattr(cache, "store")
    packed = cache.packed_store(FLOW, [Write("A", {"id": "A"}, {"n": 1}, {})])
    assert packed == [pack(("MSET", "é:A:json", '{"id":"A","n":1}'))]
