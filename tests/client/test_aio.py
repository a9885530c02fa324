"""The asyncio client, which must behave like the blocking one."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import pytest

import crdtsync
from crdtsync.client.aio import handles
from crdtsync.client.aio.client import AsyncClient
from crdtsync.client.aio.driver import AsyncDriver, on_grpc_loop
from crdtsync.client.aio.watcher import AsyncWatcher
from crdtsync.clocks.tokens import make_token
from crdtsync.datatypes.registry import BY_NAME
from crdtsync.devtools.demo.proxy import FROM_TARGET
from crdtsync.errors import (
    BatchMisuse,
    Closed,
    CounterOverflow,
    DeadlineExceeded,
    FieldTypeError,
    InvalidKey,
    InvalidToken,
    InvalidValue,
    NegativeStep,
    OutcomeUnknown,
    Unreachable,
    WaitTimeout,
)
from crdtsync.transport.loop import shared_loop
from tests.client.conftest import DEADLINE, Served
from tests.handles.conftest import reached
from tests.system.integration.waiting import until, until_async


def run(work: Coroutine[Any, Any, Any]) -> Any:
    return asyncio.run(work)


@asynccontextmanager
async def connected(served: Served, **settings: Any) -> AsyncIterator[AsyncClient]:
    async with crdtsync.aio.connect(served.address, **settings) as client:
        yield client


def test_every_handle_type_reads_and_writes(served: Served) -> None:
    async def main() -> None:
        async with connected(served) as client:
            await client.gcounter("c").increment(4)
            both = client.pncounter("c")
            await both.increment()
            await both.decrement(3)
            assert (await client.gcounter("c").value(), await both.value()) == (4, -2)
            await both.reset()
            assert (await both.value(), await both.exists()) == (0, False)
            for handle in (client.gset("s"), client.orset("s")):
                await handle.add("x")
                await handle.update(["y", 1])
                assert (await handle.value(), await handle.count()) == ({"x", "y", 1}, 3)
                assert await handle.contains(1)
                assert not await handle.contains(True)
                assert {element async for element in handle} == {"x", "y", 1}
            tags = client.orset("s")
            await tags.discard("never")
            await tags.remove("x")
            with pytest.raises(KeyError, match="x"):
                await tags.remove("x")
            await tags.clear()
            assert await tags.count() == 0
            await client.lwwregister("r").set({"a": [1, (2,)]})
            assert await client.lwwregister("r").value() == {"a": [1, (2,)]}
            await client.lwwregister("r").clear()
            assert not await client.lwwregister("r").exists()
            owner = client.mvregister("o")
            await owner.set("ann")
            await owner.resolve("bob")
            assert await owner.value() == await owner.values() == ["bob"]
            await owner.clear()
            await client.flag("f").enable()
            assert await client.flag("f").value() is True
            await client.flag("f").disable()
            inner = client.map("m").map("in")
            await inner.gcounter("n").increment()
            assert (inner.key, inner.path, repr(inner)) == ("m", ("in",), "<async map 'm'['in']>")
            assert await client.map("m").value() == {"in": {"n": 1}}
            assert (await client.map("m").fields(), await client.map("m").contains("in")) == (["in"], True)
            await client.map("m").remove("in")
            await inner.clear()
            assert not await client.map("m").exists()

    run(main())


def test_async_handles_have_every_method_of_the_sync_handles(crdtsync_node: crdtsync.Node) -> None:
    for sync_class in (type(getattr(crdtsync_node, name)("k")) for name in BY_NAME):
        async_class = getattr(handles, f"Async{sync_class.__name__}")
        assert async_class.KIND is sync_class
        for method, member in vars(sync_class).items():
            if not method.startswith("_") and inspect.isfunction(member) and method != "fields":
                twin = getattr(async_class, method)  # `edit` is an async context manager
                assert inspect.iscoroutinefunction(twin) or inspect.isasyncgenfunction(inspect.unwrap(twin))
                assert getattr(async_class, method).__doc__ == member.__doc__
        assert hasattr(async_class, "value")


def test_invalid_calls_are_rejected_before_sending(served: Served) -> None:
    async def main() -> None:
        async with connected(served) as client:
            before = served.server.status()["methods"].get("Data.Apply")
            for call, error in (
                (lambda: client.gcounter("c").increment(-1), NegativeStep),
                (lambda: client.pncounter("c").increment(2**63), CounterOverflow),
                (lambda: client.lwwregister("r").set(object()), InvalidValue),
                (lambda: client.orset("s").add([1]), InvalidValue),
                (lambda: client.map("m").remove("\0"), InvalidKey),
                (lambda: client.delete("k", "nothing"), InvalidValue),
            ):
                with pytest.raises(error):
                    await call()
            for name in ("", "\0", "x" * 256):
                with pytest.raises(InvalidKey):
                    client.flag(name)
            with pytest.raises(InvalidKey):
                client.bucket("b" * 65)
            await client.gcounter("c").increment(0)
            assert served.server.status()["methods"].get("Data.Apply") == before
            assert client.status()["counters"]["invalid_key"] == 5
            await client.map("m").flag("f").enable()
            with pytest.raises(FieldTypeError):
                await client.map("m").orset("f").add(1)

    run(main())


def test_batches(served: Served) -> None:
    async def main() -> None:
        async with connected(served) as client:
            events = sum(served.node.clock().values())
            async with client.batch(sync=True, request_id="one") as batch:
                await client.pncounter("a").increment(2)
                await client.orset("s").add("x")
                async with client.bucket("default").batch():
                    await client.orset("s").remove("x")
                await asyncio.create_task(client.pncounter("b").increment())  # another task is not in the batch
                assert await client.pncounter("a").value() == 0, "reads see the state before the batch"
                assert await client.pncounter("b").value() == 1
                with pytest.raises(BatchMisuse):
                    await client.bucket("other").flag("f").enable()
            assert (await client.pncounter("a").value(), batch.repeated) == (2, False)
            assert reached(await client.token(), batch.token)
            async with client.batch(request_id="one") as again:
                await client.pncounter("a").increment(2)
                await client.orset("s").add("x")
                await client.orset("s").remove("x")
            assert (await client.pncounter("a").value(), again.repeated) == (2, True)
            with pytest.raises(ZeroDivisionError):
                async with client.batch():
                    await client.pncounter("a").increment()
                    _ = 1 / 0
            with pytest.raises(KeyError):
                async with client.batch():
                    await client.pncounter("a").increment()
                    await client.orset("s").remove("absent")
            async with client.batch() as nothing:
                await client.orset("s").update([])
            assert (nothing.repeated, await client.pncounter("a").value()) == (False, 2)
            assert sum(served.node.clock().values()) == events + 5  # one is the receipt of the request id

    run(main())


def test_listings_digests_and_tokens_match_the_node(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.core.rpcs.PAGE_ITEMS", 10)

    async def main() -> None:
        async with connected(served) as client:
            for number in range(35):
                await client.flag(f"k{number:02}").enable()
            await client.bucket("other").flag("f").enable()
            assert [key async for key in client.keys("k")] == [f"k{number:02}" for number in range(35)]
            items = [item async for item in client.items()]
            assert items[3] == crdtsync.Item("k03", "flag", True)
            await client.delete("k03")
            assert len([key async for key in client.keys("")]) == 34
            assert await client.buckets() == ["default", "other"]
            assert (await client.digest(), await client.clock()) == (served.node.digest(), served.node.clock())
            other = client.bucket("other")
            assert (await other.digest(), await other.clock()) == (
                served.node.bucket("other").digest(), served.node.bucket("other").clock(),
            )  # fmt: skip
            assert await client.token() == served.node.token()
            assert await other.token() == served.node.bucket("other").token()
            await client.sync()
            await client.wait_for(client.session(), timeout=DEADLINE)
            with pytest.raises(InvalidToken):
                await client.wait_for("nonsense")

    run(main())


def test_watch_delivers_changes_across_a_reconnect(served: Served) -> None:
    async def main() -> None:
        async with connected(served, backoff_max=0.1) as client:
            with client.deadline(5.0):
                changes = client.watch("k")
                await changes.start()
                assert await changes.next(0.01) is None
            with client.deadline(0.0), pytest.raises(DeadlineExceeded):
                await client.token()
            asyncio.get_running_loop().call_later(0.01, served.node.pncounter("k1").increment)
            received = [await anext(changes)]
            served.proxy.cut()
            served.node.pncounter("k2").increment()
            served.proxy.heal()
            async for change in changes:
                received.append(change)
                if change.key == "k2":
                    break
            assert {(change.key, change.value) for change in received} == {("k1", 1), ("k2", 1)}
            assert changes.token == received[-1].token
            assert client.status()["counters"]["watch_reconnects"] > 0
            with pytest.raises(InvalidKey):
                client.watch("\0")
            with pytest.raises(InvalidToken):
                client.watch(after="nonsense")
            with pytest.raises(InvalidToken):
                await client.watch(after=make_token("b", {})).next()
            await client.close()
            assert [change async for change in changes] == []

    run(main())


def test_cancelling_a_watching_task_releases_the_watcher(served: Served) -> None:
    async def follow(source: Any) -> None:
        async for _ in source.watch("k"):
            pass

    async def main() -> None:
        async with connected(served) as client:
            for source in (client, served.node.aio):
                task = asyncio.create_task(follow(source))
                await until_async(lambda: served.node.status()["watchers"])
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
                await until_async(lambda: not served.node.status()["watchers"])

    run(main())


def test_a_watch_that_is_cancelled_while_its_stream_opens_is_ended(served: Served, monkeypatch) -> None:
    calls, begin = [], AsyncDriver._begin

    async def main() -> None:
        async with connected(served) as client:
            loop, watcher = asyncio.get_running_loop(), client.watch("k")

            def begin_and_cancel(self, node, name, *arguments):
                call = begin(self, node, name, *arguments)
                if name == "Watch":
                    calls.append(call)
                    loop.call_soon_threadsafe(watcher.close)
                return call

            monkeypatch.setattr(AsyncDriver, "_begin", begin_and_cancel)
            assert await watcher.next() is None
            await asyncio.to_thread(until, calls[0].cancelled, what="the end of the stream")

    run(main())


@pytest.mark.long
def test_write_streams(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.core.batching.BATCH_OPERATIONS", 10)
    monkeypatch.setattr("crdtsync.client.core.batching.WINDOW", 8)

    async def main() -> None:
        async with connected(served, backoff_max=0.05) as client:
            await client.map("m").lwwregister("f").set(1)
            async with client.stream() as stream:
                counter = stream.gcounter("k")
                for number in range(3_000):
                    await counter.increment()
                    if number % 1_000 == 500:
                        served.proxy.cut()
                        served.proxy.heal()
                await stream.cut()
                await stream.map("m").flag("f").enable()
                with pytest.raises(FieldTypeError):
                    await stream.flush()
                assert [each.first for each in stream.refused_batches] == [3_000]
                assert (stream.answered, stream.unanswered) == (3_001, [])
                with pytest.raises(BatchMisuse):
                    stream.batch()
            assert await client.gcounter("k").value() == 3_000
            assert client.status()["counters"]["stream_reconnects"] > 0
            async with client.stream() as stream:  # bulk operations are split across the stream's batches
                keys = [f"bulk:{number}" for number in range(95)]
                await stream.increment_many(keys, range(95), type="gcounter")
                await stream.flush()
                assert stream.answered == 94, "an increment of 0 is not sent"
            assert (await client.read_many(keys, type="gcounter")).tolist() == list(range(95))
            with pytest.raises(ZeroDivisionError):
                async with client.stream() as stream:
                    await stream.gcounter("dropped").increment()
                    _ = 1 / 0
            assert await client.gcounter("dropped").value() == 0

    run(main())


def test_pending_calls_end_on_close_or_cancellation(served: Served) -> None:
    async def main() -> None:
        served.node.gcounter("k").increment()
        served.node.sessions.lost = lambda clocks: False
        future = make_token("a", {"default": {0: 99}})
        client = await crdtsync.aio.connect(served.address)
        waiting = [asyncio.create_task(client.wait_for(future)) for _ in range(2)]
        changes = client.watch()
        await changes.start()
        watching = asyncio.create_task(changes.next())
        await until_async(lambda: served.server.status()["methods"].get("Data.WaitFor", {}).get("running") == 2)
        waiting[0].cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting[0]
        await client.flag("f").enable()
        assert (await watching).key == "f"
        watching = asyncio.create_task(changes.next())
        await client.close()
        with pytest.raises(Closed):
            await waiting[1]
        assert await watching is None

    run(main())


async def count(client: AsyncClient, request_id: str) -> bool:
    """Increment a counter under `request_id`, and return whether the request was a duplicate."""
    async with client.batch(request_id=request_id) as batch:
        await client.gcounter("k").increment()
    return batch.repeated


@pytest.mark.parametrize("times", [1, 2])
def test_cancelled_write_is_recorded_as_unsettled_before_the_caller_resumes(served: Served, times: int) -> None:
    """Even if gRPC's loop is busy or the task is cancelled twice, a retry must find the node that may have it."""

    async def main() -> None:
        async with connected(served) as client:
            served.proxy.blackhole(FROM_TARGET)
            writing = asyncio.create_task(count(client, "mine"))
            await until_async(lambda: served.node.gcounter("k").value != 0)
            shared_loop().call_soon_threadsafe(time.sleep, 0.05)
            for _ in range(times):
                writing.cancel()
                await asyncio.sleep(0)
            with pytest.raises(asyncio.CancelledError):
                await writing
            assert client.status()["unsettled"] == 1
            served.proxy.heal()
            assert await count(client, "mine")
            assert (served.node.gcounter("k").value, client.status()["unsettled"]) == (1, 0)

    run(main())


def test_write_cancelled_before_its_response_is_read_stays_unsettled(served: Served) -> None:
    async def main() -> None:
        async with connected(served) as client:
            writing = asyncio.create_task(count(client, "mine"))
            await asyncio.sleep(0)
            until(lambda: client.status()["unsettled"], what="the response")  # blocks this event loop
            writing.cancel()
            with pytest.raises(asyncio.CancelledError):
                await writing
            assert client.status()["unsettled"] == 1
            assert await count(client, "mine")
            assert client.status()["unsettled"] == 0

    run(main())


def test_coroutine_cancelled_at_once_still_runs_to_its_first_await() -> None:
    """That step may consume a stream's response. If it were skipped, later responses would be mismatched."""
    done: list[str] = []

    async def work() -> None:
        done.append("this")
        await asyncio.sleep(DEADLINE)
        done.append("that")

    async def main() -> None:
        shared_loop().call_soon_threadsafe(time.sleep, 0.02)
        task = asyncio.create_task(on_grpc_loop(work()))
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    run(main())
    assert done == ["this"]


@pytest.mark.long
def test_concurrent_calls_are_all_applied(served: Served) -> None:
    async def main() -> None:
        async with connected(served) as client:
            await asyncio.gather(*(client.gcounter("c").increment() for _ in range(300)))
            assert await client.gcounter("c").value() == 300

    run(main())


@pytest.mark.long
def test_failover_and_retry_after_an_unknown_outcome(cluster: list[Served]) -> None:
    a, b = cluster

    async def main() -> None:
        async with crdtsync.aio.connect([a.address, b.address], attempt_timeout=0.2, timeout=2.0) as client:
            await client.orset("s").add(1)
            a.proxy.cut()
            assert await client.orset("s").contains(1)
            assert client.name == "b"
            b.proxy.blackhole(FROM_TARGET)
            with pytest.raises(OutcomeUnknown) as caught:
                await client.gcounter("c").increment()
            with pytest.raises((DeadlineExceeded, Unreachable, WaitTimeout)):
                await client.gcounter("c").value()
            a.proxy.heal()
            b.proxy.heal()
            async with client.batch(request_id=caught.value.request_id) as batch:
                await client.gcounter("c").increment()
            assert batch.repeated
            assert await client.gcounter("c").value() == 1
        with pytest.raises(Closed):
            await client.gcounter("c").value()

    run(main())


def test_connect_raises_unreachable_if_nothing_listens(served: Served) -> None:
    async def main() -> None:
        served.proxy.close()
        with pytest.raises(Unreachable):
            await crdtsync.aio.connect(served.address)

    run(main())


def test_watch_closed_while_starting_ends(served: Served) -> None:
    async def closed(watcher: AsyncWatcher) -> None:
        watcher.close()

    async def main() -> None:
        async with crdtsync.aio.connect(served.address, timeout=DEADLINE * 10) as client:
            watcher = client.watch()
            reading = asyncio.create_task(watcher.next())
            await asyncio.create_task(closed(watcher))  # before the receiving task has first run
            assert await asyncio.wait_for(reading, DEADLINE) is None

    run(main())


def test_watch_that_cannot_start_raises(served: Served) -> None:
    async def main() -> None:
        async with connected(served, timeout=0.3, backoff_max=0.05) as client, asyncio.timeout(DEADLINE):
            served.proxy.cut()
            with pytest.raises(DeadlineExceeded):
                async with client.watch():
                    pass
            with pytest.raises(DeadlineExceeded):
                await client.watch().next(DEADLINE)
            assert await client.watch().next(0.01) is None
            unused = client.watch()
            unused.close()
            assert await unused.next() is None
        with pytest.raises(Closed):
            await client.watch().start()
        async with crdtsync.aio.connect(served.server.address, timeout=DEADLINE * 10) as client:
            with client.deadline(0.0), pytest.raises(DeadlineExceeded):
                await client.watch().start()

    run(main())
