"""Remote consumers: failover, asyncio, bad requests, and the manual's examples."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.datatypes import cursor
from crdtsync.errors import InvalidValue
from crdtsync.node import consumers
from crdtsync.rows import values
from crdtsync.transport.pb import data_pb2 as pb
from tests.client.conftest import DEADLINE, QUICK, Served
from tests.node.test_consumers import fill, keys_of
from tests.service.caller import Caller, Refused
from tests.system.integration.waiting import until
from tests.test_docs import ROOT, fenced


@pytest.mark.long
def test_readers_resume_on_another_node_after_a_tombstone_is_collected(stack: ExitStack) -> None:
    settings = {"listen": "127.0.0.1:0", "collect_interval": 0.05, **QUICK}
    a = Served(stack, name="a", **settings)
    b = Served(stack, name="b", join=[a.node.address], **settings)
    names = fill(a.node, 6)
    token = a.node.token()
    client = stack.enter_context(crdtsync.connect([a.address, b.address]))
    consumer = client.consumer("c", batch_size=4)
    assert [change.key for change in consumer.next(0) or ()] == names[:4]
    a.server.stop()
    a.node.delete(names[0])
    until(lambda: b.node.local.store.buckets.floor("default"), what="the tombstone to be garbage-collected")
    assert keys_of(consumer) == [*names[4:], names[0]]
    consumer.commit()
    assert (client.name, consumer.lag()) == ("b", 0)
    with client.watch(after=token) as watcher:
        change = watcher.next(DEADLINE)
    assert change is not None and (change.key, change.deleted, change.node) == (names[0], True, "a")


def test_a_long_run_of_other_keys_takes_several_calls(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consumers, "SKIP_STEPS", 1)
    with crdtsync.connect(served.address) as client:
        readers = [each.consumer("c", "mine", snapshot=False) for each in (client, served.node)]
        fill(served.node, 6000)
        served.node.flag("mine").enable()
        assert [keys_of(reader) for reader in readers] == [["mine"], ["mine"]]


@pytest.mark.long
def test_a_value_too_large_for_a_response_is_marked(stack: ExitStack) -> None:
    node = stack.enter_context(crdtsync.open(None))
    server = stack.enter_context(crdtsync.serve(node, message_bytes_max=65536, page_bytes=32768))
    names = fill(node, 500)
    node.lwwregister("large").set(bytes(40_000))
    consumer = stack.enter_context(crdtsync.connect(server.address)).consumer("c")
    changes = [change for batch in iter(lambda: consumer.next(0), None) for change in batch]
    assert [change.key for change in changes if not change.omitted] == names
    assert (changes[-1].key, changes[-1].value, changes[-1].deleted) == ("large", None, False)


@pytest.mark.parametrize("value", [1, ["p", "no token", None], ["p"], "abc"])
def test_only_a_cursor_can_be_committed(served: Served, value: object) -> None:
    """Peers would reject any other row, which would block replication of everything after it."""
    with crdtsync.connect(served.address) as client, pytest.raises(InvalidValue):
        client.bucket("default").write(cursor.COMMIT, cursor.place_of("c"), values.encode(value))
    assert served.node.clock() == {}


def test_the_asyncio_consumer(served: Served) -> None:
    async def main() -> None:
        async with crdtsync.aio.connect(served.address) as client:
            async with client.bucket("b").consumer("c", "k", snapshot=False) as consumer:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(consumer.next(), 0.02)
                asyncio.get_running_loop().call_later(0.02, served.node.bucket("b").flag("k").enable)
                assert [change.key for change in await anext(consumer)] == ["k"]
                await consumer.rewind()
                assert len(await anext(consumer)) == await consumer.lag() == 1
                async with client.batch():
                    await consumer.commit()
            assert [info[:5] for info in await client.consumers()] == [("b", "c", "k", "streaming", 0)]
            await client.delete_consumer("c", bucket="b")
            assert await client.consumers() == []

    asyncio.run(main())


@pytest.mark.long
def test_the_examples_of_the_manual_run(tmp_path: Path) -> None:
    code = "\n".join(fenced((ROOT / "docs/guide/feed.md").read_text(), "python"))
    done = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert "consumer" in code and done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"name": ""}, "InvalidKey"), ({"prefix": "\0"}, "InvalidKey"), ({"batch_size": 2**31}, "ConsumerMisuse"),
        ({"cursor": b"\xc1"}, "InvalidToken"), ({"cursor": values.encode(["", "c1.AAAA", None])}, "InvalidToken"),
        ({"delivered": b"\1"}, "InvalidToken"),
    ],
)  # fmt: skip
def test_a_bad_request_is_refused_and_creates_nothing(served: Served, fields: dict[str, Any], error: str) -> None:
    with Caller(served.server.address) as caller, pytest.raises(Refused) as refused:
        caller.call("Consume", pb.ConsumeRequest(**{"name": "c", **fields}))
    assert refused.value.name == error and served.node.consumers() == []
