"""`delete_prefix` on nodes and clients, blocking and with asyncio."""

import asyncio

import pytest

import crdtsync
from crdtsync.errors import InvalidKey, StartingOver
from crdtsync.handles.removal import KEYS_AT_ONCE

SMALL = {"value_bytes_max": 4096, "batch_bytes_max": 16384}
COUNT = 2 * KEYS_AT_ONCE + 7


def fill(data):
    """Write COUNT keys under "s:", of which one has two types and one does not fit in a batch, and two others."""
    for first in range(0, COUNT - 1, 50):
        keys = [f"s:{n}" for n in range(first, min(first + 50, COUNT - 1))]
        data.set_many(keys, [1] * len(keys))
    data.gcounter("s:0").increment()
    for first in range(0, 1000, 50):
        data.orset("s:large").update(range(first, first + 50))
    data.set_many(["s", "t"], [1, 1])


@pytest.mark.parametrize("cluster", [{}, SMALL])
def test_it_deletes_and_counts_only_the_keys_with_the_prefix_in_its_bucket(open_data, cluster):
    node = open_data(cluster=cluster)
    fill(node)
    node.bucket("other").flag("s:1").enable()
    assert node.delete_prefix("s:") == COUNT
    assert list(node.keys()) == ["s", "t"]
    assert node.delete_prefix("s:") == 0
    assert node.bucket("other").delete_prefix("s:") == 1


def test_an_empty_prefix_needs_everything(node):
    node.set_many(["a", "b"], [1, 2])
    for prefix in ("", None, b"a"):
        with pytest.raises(InvalidKey):
            node.delete_prefix(prefix)
    assert node.delete_prefix("", everything=True) == 2
    assert not list(node.keys())


def test_the_deletions_join_an_open_batch(node):
    node.set_many(["a1", "a2"], [1, 2])
    with node.batch():
        assert node.delete_prefix("a") == 2
        assert "a1" in node
        node.lwwregister("a3").set(3)
    assert list(node.keys()) == ["a3"]


def test_an_error_says_how_many_keys_are_gone():
    with crdtsync.open(None) as node:
        fill(node)
        node.local.written = lambda: node.local.refuse_writes(lambda: StartingOver("The node starts over."))
        with pytest.raises(StartingOver, match=f"At least {KEYS_AT_ONCE} of the keys were deleted"):
            node.delete_prefix("s:")
        assert len(list(node.keys("s:"))) == COUNT - KEYS_AT_ONCE


@pytest.mark.parametrize("remote", [False, True])
def test_with_asyncio(remote):
    async def check(data):
        with pytest.raises(InvalidKey):
            await data.delete_prefix("")
        assert await data.delete_prefix("s:") == COUNT
        assert list(node.keys()) == ["s", "t"]
        assert await data.delete_prefix("", everything=True) == 2

    async def through_a_client():
        async with crdtsync.aio.connect(server.address) as client:
            await check(client)

    with crdtsync.open(None, cluster=SMALL) as node, crdtsync.serve(node, stop_grace=0.1) as server:
        fill(node)
        asyncio.run(through_a_client() if remote else check(node.aio))
