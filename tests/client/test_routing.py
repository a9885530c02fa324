"""Clients of real members that hold different buckets."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

import crdtsync
from crdtsync.errors import BucketNotHeld, Unreachable, WaitTimeout
from crdtsync.rows.keys import NODES_BUCKET
from crdtsync.service.directory import advertised, endpoints
from tests.client.conftest import DEADLINE, QUICK
from tests.client.split import Split
from tests.security.support import client_pair, node_pair, settings, write
from tests.system.integration.waiting import until

BUCKETS = ["catalog", "east-1", "north-1", "west-1"]


@pytest.fixture
def split(stack: ExitStack) -> Split:
    members = Split(stack, a=["catalog", "north*"], b=["catalog", "east*"], c=["west*"])
    members.serve()
    return members


@pytest.mark.long
def test_one_address_reaches_every_bucket(split: Split) -> None:
    client = split.connect("c")
    for name in BUCKETS:
        bucket = client.bucket(name)
        bucket.gcounter("n").increment(2)
        assert (bucket.get("n"), list(bucket.keys()), sum(bucket.clock().values())) == (2, ["n"], 1)
        client.consumer("feed", bucket=name).close()
    assert client.buckets() == [info.bucket for info in client.consumers()] == BUCKETS
    assert split["b"].bucket("east-1").get("n") == 2
    client.sync()

    redirects = client.status()["counters"]["redirects"]
    for name in BUCKETS:
        client.bucket(name).gcounter("n").increment()
    assert client.status()["counters"]["redirects"] == redirects

    other = split.connect("a")
    other.wait_for(client.session(), DEADLINE)
    assert [other.bucket(name).get("n") for name in BUCKETS] == [3] * 4
    for name in ("east-1", "west-1"):  # one token covers the buckets of all members
        with other.watch(bucket=name, after=client.token()) as watcher:
            client.bucket(name).flag("new").enable()
            assert getattr(watcher.next(DEADLINE), "key", None) == "new"


@pytest.mark.long
def test_token_is_waited_for_at_the_holder_of_each_bucket(split: Split) -> None:
    split.servers["a"].stop()
    split.isolate("b")
    split["a"].bucket("catalog").gcounter("n").increment()
    token = split["a"].token()
    with pytest.raises(WaitTimeout):
        split.connect("c", session="none").wait_for(token, 0.05)
    client = split.connect("c", attempt_timeout=1.0)
    client.wait_for(token, DEADLINE)
    assert client.bucket("east-1").get("n") is None  # b lags, but in another bucket
    split.heal()
    assert client.bucket("catalog").get("n") == 1


@pytest.mark.long
def test_asyncio_client_follows_a_move(split: Split) -> None:
    async def main() -> None:
        async with crdtsync.aio.connect(split.servers["a"].address, timeout=DEADLINE) as client:
            counter = client.bucket("west-1").gcounter("n")
            async with client.watch(bucket="west-1") as watcher, client.stream("west-1") as stream:
                await stream.gcounter("n").increment()
                await stream.flush()
                split.hold("b", "catalog", "east*", "west*")
                split.hold("c", "south*")
                await stream.gcounter("n").increment()
                await stream.flush()
                await counter.increment()
                while (change := await watcher.next(DEADLINE)) is not None and change.value < 3:
                    pass
            assert change is not None
            assert (await counter.value(), await client.buckets()) == (3, ["west-1"])

    asyncio.run(main())


@pytest.mark.long
def test_bucket_moves_while_a_client_writes(split: Split) -> None:
    client, stop = split.connect("a"), threading.Event()
    bucket, written, errors = client.bucket("west-1"), {"single": 0, "streamed": 0}, list[Exception]()
    watcher, consumer = client.watch("single", bucket="west-1"), client.consumer("feed", "single", bucket="west-1")

    def single() -> None:
        while not stop.is_set():
            bucket.gcounter("single").increment()
            written["single"] += 1
            assert bucket.get("single") == written["single"]

    def streamed() -> None:
        with client.stream("west-1") as stream:
            while not stop.is_set():
                stream.gcounter("streamed").increment()
                stream.cut()
                written["streamed"] += 1

    def run(work: Callable[[], None]) -> None:
        try:
            work()
        except Exception as error:
            errors.append(error)

    def advance() -> None:
        goal = {name: count + 20 for name, count in written.items()}
        until(lambda: errors or all(written[name] >= goal[name] for name in goal), what="more writes")

    threads = [threading.Thread(target=run, args=(work,)) for work in (single, streamed)]
    for thread in threads:
        thread.start()
    try:
        for name, patterns in (("b", ["east*", "west*"]), ("c", ["south*"]), ("c", ["west*"]), ("b", ["east*"])):
            advance()
            split.hold(name, *patterns)
        advance()
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert errors == []
    assert {name: bucket.get(name) for name in written} == written
    assert {name: split["c"].bucket("west-1").get(name) for name in written} == written
    until(lambda: getattr(watcher.next(0.1), "value", None) == written["single"], what="the watcher's last change")
    until(lambda: any(change.value == written["single"] for change in consumer.next(0.1) or ()), what="the last batch")


@pytest.mark.long
def test_fails_over_among_holders_and_says_when_none_is_left(split: Split) -> None:
    client = split.connect("c")
    counter = client.bucket("catalog").gcounter("n")
    split.servers["a"].stop()
    counter.increment()
    split["a"].wait_for(client.session(), DEADLINE)
    split.servers["b"].stop()
    split.serve("a")  # at another port
    assert counter.value == 1
    with pytest.raises(Unreachable, match="No member that holds bucket 'east-1' can be reached: b at 127"):
        split.connect("c", attempts=6).bucket("east-1").get("n")
    with pytest.raises(Unreachable, match="b at 127"):  # not a partial list
        split.connect("c", attempts=6).buckets()


@pytest.mark.long
def test_bucket_without_a_holder_and_watch_of_all_buckets_fail_clearly(split: Split) -> None:
    client = split.connect("a")
    with pytest.raises(BucketNotHeld, match="No other member holds it"):
        client.gcounter("n").increment()
    with pytest.raises(BucketNotHeld, match="Watch each bucket on its own"):
        client.watch(bucket=None)
    split.hold("c", "*")
    with client.watch(bucket=None) as watcher:
        client.bucket("north-1").gcounter("n").increment()
        assert getattr(watcher.next(DEADLINE), "bucket", None) == "north-1"


@pytest.mark.long
def test_token_is_not_sent_to_an_advertised_plaintext_address(split: Split) -> None:
    with pytest.raises(BucketNotHeld, match="a token is sent only to the given addresses"):
        split.connect("a", token="secret").bucket("west-1").get("n")
    assert split.servers["c"].status()["methods"] == {}
    with crdtsync.connect([split.servers[name].address for name in "ac"], token="secret") as client:
        assert client.bucket("west-1").get("n") is None


@pytest.mark.long
def test_advertised_address_must_have_the_holders_certificate(stack: ExitStack, tmp_path: Path) -> None:
    nodes, servers = dict[str, crdtsync.Node](), dict[str, crdtsync.Server]()
    for name in "ab":
        tls, seeds = settings(write(tmp_path / name, node_pair(name))), [node.address for node in nodes.values()]
        nodes[name] = stack.enter_context(
            crdtsync.open(None, name=name, listen="127.0.0.1:0", join=seeds, buckets=[name], **QUICK, **tls)
        )
        servers[name] = stack.enter_context(crdtsync.serve(nodes[name], stop_grace=0.1))
    until(lambda: endpoints(nodes["a"], ["b"])[0].address, what="the address")
    tls = settings(write(tmp_path / "app", client_pair("app")))
    with crdtsync.connect(servers["a"].address, timeout=DEADLINE, **tls) as client:
        client.bucket("b").gcounter("n").increment()
    with crdtsync.connect(servers["a"].address, tls_node="a", **tls) as client, pytest.raises(BucketNotHeld):
        client.bucket("b").get("n")

    servers["b"].stop()
    other = stack.enter_context(crdtsync.open(None, **settings(write(tmp_path / "x", node_pair("x")))))
    successor = stack.enter_context(crdtsync.serve(other, stop_grace=0.1))  # has taken over b's port
    nodes["a"].bucket(NODES_BUCKET).lwwregister("b").set(successor.address)
    with crdtsync.connect(servers["a"].address, attempts=4, **tls) as client, pytest.raises(Unreachable):
        client.bucket("b").get("n")
    assert successor.status()["methods"] == {}


def test_cluster_of_full_members_advertises_nothing(stack: ExitStack) -> None:
    node = Split(stack, a=[], b=[])["a"]
    with crdtsync.serve(node, stop_grace=0.1):
        assert node.local.store.buckets.names() == []


@pytest.mark.parametrize(
    ("bound", "peers", "address"),
    [("0.0.0.0:7410", "n1.example:7400", "n1.example:7410"), ("[::]:7410", "[fd00::1]:7400", "[fd00::1]:7410"),
     ("10.0.0.1:7410", "n1.example:7400", "10.0.0.1:7410"), ("localhost:7410", "n1.example:7400", "localhost:7410")],
)  # fmt: skip
def test_wildcard_is_advertised_under_the_peer_host(bound: str, peers: str, address: str) -> None:
    assert advertised(bound, peers) == address


@pytest.mark.long
def test_session_is_waited_for_again_after_a_node_reloads_the_bucket(split: Split) -> None:
    client = split.connect("a")
    client.bucket("catalog").gcounter("n").increment()
    split.hold("a", "north*")
    split.hold("a", "north*", "catalog")
    assert client.bucket("catalog").get("n") == 1
    assert split.servers["a"].status()["methods"]["Data.WaitFor"]["calls"] >= 1
