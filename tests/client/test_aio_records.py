"""Records, expiry and the extension types on the asyncio client."""

import asyncio
import dataclasses

import pytest

import crdtsync
from crdtsync.errors import BatchMisuse, Insufficient


@dataclasses.dataclass
class Product:
    title: str
    price: int


@pytest.fixture
def run():
    async def connected(address, scenario):
        async with crdtsync.aio.connect(address) as client:
            assert isinstance(client, crdtsync.aio.AsyncClient) and isinstance(client.map("m"), crdtsync.aio.AsyncMap)
            await scenario(client)

    small = {"value_bytes_max": 4096, "batch_bytes_max": 16384}
    with crdtsync.open(None, cluster=small) as node, crdtsync.serve(node, stop_grace=0.1) as server:
        yield lambda scenario: asyncio.run(connected(server.address, scenario))


def test_records(run):
    async def scenario(client):
        product = client.map("p")
        await product.update(Product("Lamp", 5), ttl=100)
        await product.set("price", 6)
        assert (await product["price"], await product.get("nope", 0)) == (6, 0)
        assert await product.to(Product) == Product("Lamp", 6)
        assert (await product.keys(), await product.values()) == (["price", "title"], [6, "Lamp"])
        assert dict(await product.items()) == await product.value()
        with pytest.raises(KeyError):
            await product["nope"]
        await client.update_many({"q": {"a": {"b": 1}}})
        assert await client.get_many(["q", "nope"]) == [{"a": {"b": 1}}, None]
        assert await client.ttl("p") > 90 and await client.contains("q")
        await client.expire("q", 0)
        assert await client.get("q", "-") == "-"

    run(scenario)


def test_atomic_calls(run):
    async def scenario(client):
        ids = await asyncio.gather(*(client.pncounter("n").add() for _ in range(20)))
        assert sorted(ids) == list(range(1, 21)) and await client.pncounter("n").add(0) == 20
        assert [await client.lwwregister("r").compare_and_set(None, 1) for _ in range(2)] == [True, False]
        with pytest.raises(BatchMisuse):
            async with client.batch():
                await client.pncounter("n").add()

    run(scenario)


def test_ranked_registers_and_the_ledger(run):
    async def scenario(client):
        record = client.map("m")
        for value in 2, 3, 1:
            await record.rankedregister("ranked").set(str(value), rank=value)
            await record.maxregister("max").set(value)
            await record.minregister("min").set(value)
            await record.fwwregister("first").set(value)
            await record.ledger("stock").post(str(value), value, at=value)
        await record.ledger("stock").count(3, at=2)
        await record.ledger("stock").fold(3)
        assert [entry.get("id") for entry in await record.ledger("stock").entries()] == [None, "3"]
        assert await record.value() == {"ranked": "3", "max": 3, "min": 1, "first": 2, "stock": 6}
        assert await record.rankedregister("ranked").rank() == 3
        assert (await record.ledger("stock").counted_at()).timestamp() == 2

    run(scenario)


def test_the_bounded_counter(run):
    async def scenario(client):
        stock = client.boundedcounter("stock")
        await asyncio.gather(stock.decrement(2, timeout=30), stock.increment(5))
        async with await stock.reserve(2):
            assert (await stock.value(), await stock.reserved()) == (1, 2)
        with pytest.raises(Insufficient):
            async with client.batch():
                await stock.decrement(2, timeout=0.01)
        with pytest.raises(Insufficient):
            await stock.decrement(2)
        assert await stock.rights() == {client.name: 1}

    run(scenario)


@pytest.mark.long
def test_a_large_set_is_deleted_in_steps(run):
    async def scenario(client):
        for start in range(0, 1500, 100):
            await client.orset("s").update(range(start, start + 100))
        await client.delete("s")
        assert not await client.contains("s")

    run(scenario)
