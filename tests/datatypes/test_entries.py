"""The operations `require` and `increment`, on a node."""

import time

import pytest

import crdtsync
from crdtsync.datatypes import lwwregister
from crdtsync.datatypes.entries import INCREMENT, REQUIRE
from crdtsync.datatypes.registry import everything_under
from crdtsync.errors import InvalidValue
from crdtsync.rows import keys, values


@pytest.fixture
def bucket():
    with crdtsync.open(None) as node:
        yield node.bucket("default")


def passes(bucket, place, exists):
    """Return whether a batch with this condition is applied, as a write that precedes the condition shows."""
    before = bucket.gcounter("applied").value
    try:
        with bucket.batch():
            bucket.gcounter("applied").increment()
            bucket.write(REQUIRE, place, values.encode(exists))
    except KeyError as error:
        assert error.args == (place.name,)
    return bucket.gcounter("applied").value > before


def test_require_tests_a_key_a_type_or_a_field(bucket):
    bucket.flag("k").enable()
    bucket.map("m").update({"live": 1})
    bucket.map("m").lwwregister("expired").set(1, ttl=0.001)
    time.sleep(0.002)
    record = keys.top("m", keys.MAP)
    present = [everything_under("k"), everything_under("k", "flag"), record.slot(b"live")]
    absent = [everything_under("j"), everything_under("k", "lwwregister"), record.slot(b"expired")]
    assert [(passes(bucket, place, True), passes(bucket, place, False)) for place in present] == [(True, False)] * 3
    assert [(passes(bucket, place, True), passes(bucket, place, False)) for place in absent] == [(False, True)] * 3
    with pytest.raises(InvalidValue, match="true or false"):
        passes(bucket, record, 1)


def test_increment_needs_a_register_with_an_int_and_keeps_its_deadline(bucket):
    bucket.map("m").update({"n": 5, "yes": True}, ttl=100)
    record = keys.top("m", keys.MAP)
    assert bucket.call(INCREMENT, record.slot(b"n"), 2) == 7
    assert bucket.call(INCREMENT, record.inside("n", lwwregister.CODE), -10) == -3
    assert bucket.call(INCREMENT, record.slot(b"yes"), 1) is None
    with pytest.raises(KeyError):
        bucket.call(INCREMENT, record.slot(b"absent"), 1)
    assert bucket.get("m") == {"n": {"lwwregister": 5, "pncounter": -8}, "yes": True} and bucket.ttl("m")
