"""A program that starts again can settle its reservations at once, although its node has yet to catch up."""

import asyncio

import pytest

import crdtsync
from crdtsync.node.escrow import Escrow


def blocking(node, verb):
    getattr(node.boundedcounter("stock"), verb)("order")


def awaiting(node, verb):
    async def settle(address):
        async with crdtsync.aio.connect(address) as client:
            await getattr(client.boundedcounter("stock"), verb)("order")

    with crdtsync.serve(node) as server:
        asyncio.run(settle(server.address))


@pytest.mark.parametrize("settle", [blocking, awaiting])
@pytest.mark.parametrize(("verb", "left"), [("commit", 7), ("release", 10)])
def test_settling_waits_for_the_node_to_catch_up(monkeypatch, settle, verb, left):
    with crdtsync.open(None, listen="127.0.0.1:0") as node:
        node.backup_stream().close()  # which founds a cluster
        stock = node.boundedcounter("stock")
        stock.increment(10)
        stock.reserve(3, id="order")
        checks = iter(range(5))
        monkeypatch.setattr(Escrow, "_is_current", lambda *_: next(checks, None) is None)
        settle(node, verb)
        assert (stock.value, stock.reserved, list(checks)) == (left, 0, [])
