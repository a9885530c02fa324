"""`edit` and `replace` under asyncio, on a client and on a node."""

import asyncio
import dataclasses
from typing import Annotated

import pytest

import crdtsync
from crdtsync.errors import InvalidValue


@dataclasses.dataclass
class Cart:
    lines: dict[int, int]
    visits: Annotated[int, crdtsync.PNCounter] = 0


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
