"""WATCH reports the changes that a client can see, and not the node's work in the background."""

import pytest

from crdtsync.node.reaper import Reaper
from tests.redis.wire import NULL_ARRAY
from tests.system.integration.waiting import until


@pytest.mark.parametrize("before", ["SET k 1 EX 1000; PERSIST k", "SET k 1 PX 1", "HSET k f 1; PEXPIRE k 1"])
@pytest.mark.parametrize(("between", "result"), [("PING", []), ("SET k 2", NULL_ARRAY)])
def test_the_removal_of_leftovers_is_no_change(node, wire, monkeypatch, before, between, result):
    with monkeypatch.context() as paused:
        paused.setattr(Reaper, "_step", lambda *_: False)
        wire.pipeline(*before.split(";"))
        until(lambda: wire("PTTL k") < 0, 30)
        wire("WATCH k")
        expiring = node.local.store.buckets.get("default").expiring
        assert expiring
    until(lambda: not expiring, 30)
    assert wire.pipeline(between, "MULTI", "EXEC")[-1] == result
