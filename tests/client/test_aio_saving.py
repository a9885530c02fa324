"""`edit` and `replace` under asyncio, on a client and on a node."""

import asyncio
import contextlib
import dataclasses
from typing import Annotated

import pytest

import crdtsync
from crdtsync.errors import Conflict, InvalidValue


@dataclasses.dataclass
class Cart:
    lines: dict[int, int]
    visits: Annotated[int, crdtsync.PNCounter] = 0


def test_replacing_a_map_with_a_counter_counts_no_error():
    with crdtsync.open(None) as node, crdtsync.serve(node, stop_grace=0.1) as server:
        node.map("m").pncounter("visits").increment(3)
        with crdtsync.connect(server.address) as client:
            client.map("m").replace({"visits": 5})
            counted = [name for each in (node, client) for name, count in each.status()["counters"].items() if count]
        assert node.map("m").pncounter("visits").value == 5
        assert not {"key_error", "conflict", "not_plain"}.intersection(counted)


def test_on_a_client():
    async def visit(record, number):
        async with record.edit(Cart) as cart:
            await asyncio.sleep(0)
            cart.lines[number] = 1
            cart.visits += 1

    async def scenario(address):
        async with crdtsync.aio.connect(address) as client:
            record = client.map("carts").map("ada")
            await record.replace(Cart({9: 9}))
            await asyncio.gather(*(visit(record, number) for number in range(3)))
            assert await record.to(Cart) == Cart({0: 1, 1: 1, 2: 1, 9: 9}, 3)
            with pytest.raises(InvalidValue, match="lines"):
                async with record.edit(Cart) as cart:
                    cart.lines, cart.visits = None, 0
            with pytest.raises(ZeroDivisionError):
                async with client.batch():
                    await record.replace(Cart({}))
                    await visit(record, 4)
                    raise ZeroDivisionError
            assert await record["visits"] == 3
            await client.map("b").replace(Cart({1: 1}), ttl=100)
            async with client.map("b").edit(Cart) as cart:
                cart.lines.clear()
            assert await client.get("b") == {"lines": {}} and await client.ttl("b") > 90

    with crdtsync.open(None) as node, crdtsync.serve(node, stop_grace=0.1) as server:
        asyncio.run(scenario(server.address))


def test_on_a_node():
    async def visit(node, number):
        async with node.aio.batch(sync=True):
            with node.map("cart").edit(Cart) as cart:
                await asyncio.sleep(0)
                cart.lines[number] = 1
                cart.visits += 1

    async def scenario():
        async with crdtsync.aio.open(None) as node:
            await node.aio.run(node.map("cart").replace, Cart({}))
            await asyncio.gather(visit(node, 1), visit(node, 2))
            assert node.map("cart").to(Cart) == Cart({1: 1, 2: 1}, 2)

    asyncio.run(scenario())


async def add_one(lines):
    before = lines.get(1, 0)
    await asyncio.sleep(0)
    lines[1] = before + 1


def test_the_tasks_of_a_client_take_turns():
    async def visit(client, is_batched):
        async with client.batch() if is_batched else contextlib.nullcontext(), client.map("c").edit(Cart) as cart:
            await add_one(cart.lines)

    async def hang(client, has_begun):
        async with client.map("c").edit(Cart):
            has_begun.set()
            await asyncio.Event().wait()

    async def scenario(node, address):
        async with crdtsync.aio.connect(address) as client:
            await client.map("c").replace(Cart({}))
            hanging = asyncio.create_task(hang(client, has_begun := asyncio.Event()))
            await has_begun.wait()
            hanging.cancel()
            await asyncio.wait([hanging])
            assert not node.local.locks._locks
            await asyncio.gather(*(visit(client, number % 2) for number in range(6)))
            assert await client.map("c").to(Cart) == Cart({1: 6}) and not node.local.locks._locks

            with pytest.raises(Conflict):
                async with client.transaction("c", "d"):
                    await client.delete("c")
                    node.flag("d").enable()
            async with client.transaction("c", "d"):
                await client.delete("d")
            assert "c" in node and "d" not in node

    with crdtsync.open(None) as node, crdtsync.serve(node, stop_grace=0.1) as server:
        asyncio.run(scenario(node, server.address))


@pytest.mark.parametrize("is_batched", [False, True])
def test_tasks_that_cannot_wait_for_each_other_do_not_overwrite_each_other(is_batched):
    async def visit(node):
        async with node.aio.batch() if is_batched else contextlib.nullcontext():
            with node.map("c").edit(Cart) as cart:
                await add_one(cart.lines)
            await asyncio.sleep(0)

    async def scenario():
        async with crdtsync.aio.open(None) as node:
            node.map("c").replace(Cart({1: 0}))
            first, second = await asyncio.gather(visit(node), visit(node), return_exceptions=True)
            assert first is None and isinstance(second, Conflict)
            assert node.map("c").to(Cart) == Cart({1: 1}) and not node.local.locks._locks

    asyncio.run(scenario())
