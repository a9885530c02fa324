"""Broken connections and killed nodes: no write is lost or applied twice."""

from __future__ import annotations

import asyncio
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.client.aio.driver import AsyncDriver, on_grpc_loop
from crdtsync.client.core.effects import UnaryCall
from crdtsync.client.core.failures import CallFailed
from crdtsync.client.core.nodes import Nodes
from crdtsync.client.core.retry import Caller
from crdtsync.client.sync.driver import SyncDriver
from crdtsync.client.sync.watcher import RemoteWatcher
from crdtsync.config import KIB, ConnectConfig
from crdtsync.devtools.demo.proxy import FROM_TARGET, Proxy
from crdtsync.devtools.ports import free_address
from crdtsync.errors import (
    CrdtsyncError,
    DeadlineExceeded,
    InvalidToken,
    JournalFailed,
    OutcomeUnknown,
    Unreachable,
)
from crdtsync.service.workers import Workers
from crdtsync.transport.pb import data_pb2 as data
from tests.client.conftest import QUICK, Process, Served
from tests.system.integration.waiting import until, until_async


class CountingWriter:
    """A thread that increments a counter in a loop and records the outcome of each write."""

    def __init__(self, client: crdtsync.Client, key: str = "account") -> None:
        self.client, self.key = client, key
        self.done, self.refused = 0, 0
        self.unknown: list[OutcomeUnknown] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        counter = self.client.gcounter(self.key)
        while not self._stop.is_set():
            try:
                counter.increment()
                self.done += 1
            except OutcomeUnknown as error:
                self.unknown.append(error)
            except CrdtsyncError:
                self.refused += 1

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()

    def settle(self) -> None:
        """Resolve the unknown outcomes by retrying with the same request ids, as docs/guide/client.md describes."""
        while self.unknown:
            with self.client.batch(request_id=self.unknown[0].request_id):
                self.client.gcounter(self.key).increment()
            self.done += 1
            del self.unknown[0]

    def is_settled(self) -> bool:
        """Try `settle`, and return whether it succeeded. It can time out on a busy machine."""
        try:
            self.settle()
        except OutcomeUnknown:
            return False
        return True


@pytest.mark.long
def test_repeated_disconnects_lose_no_writes(served: Served) -> None:
    with crdtsync.connect(served.address, backoff_max=0.05) as client:
        writer = CountingWriter(client)
        for _ in range(15):
            before = writer.done
            until(lambda before=before: writer.done > before + 2, what="writes between two cuts")
            served.proxy.cut()
            time.sleep(0.005)
            served.proxy.heal()
        writer.stop()
        assert (writer.unknown, writer.refused) == ([], 0)
        assert client.gcounter("account").value == served.node.gcounter("account").value == writer.done
        counters = client.status()["counters"]
        assert counters["retries"] > 0
        assert counters["connects"] > 5


def test_lost_response_leaves_the_outcome_unknown_until_retried(served: Served) -> None:
    """The node applies the write, but its response never reaches the client."""
    with crdtsync.connect(served.address, attempt_timeout=0.2) as client:
        client.gcounter("k").increment()
        served.proxy.blackhole(FROM_TARGET)
        with client.deadline(0.5), pytest.raises(OutcomeUnknown) as caught:
            client.gcounter("k").increment()
        with client.deadline(0.3), pytest.raises((DeadlineExceeded, Unreachable)):
            _ = client.gcounter("k").value
        assert served.node.gcounter("k").value == 2
        served.proxy.heal()
        with client.batch(request_id=caught.value.request_id) as batch:
            client.gcounter("k").increment()
        assert (batch.repeated, client.gcounter("k").value) == (True, 2)


def test_closing_between_attempts_leaves_the_outcome_unknown(served: Served) -> None:
    with ThreadPoolExecutor(1) as pool:
        with crdtsync.connect(served.address, attempt_timeout=0.2, backoff_min=1.0, backoff_max=1.0) as client:
            client.gcounter("warm").increment()
            served.proxy.blackhole(FROM_TARGET)
            write = pool.submit(client.gcounter("k").increment)
            until(lambda: client.status()["counters"].get("retries"), what="the first attempt to fail")
        with pytest.raises(OutcomeUnknown):
            write.result()
    assert served.node.gcounter("k").value == 1


def check_writes_across_kills(process: Process, kills: int) -> None:
    with crdtsync.connect(process.address, timeout=30.0, backoff_max=0.2, attempts=1000) as client:
        writer = CountingWriter(client)
        for _ in range(kills):
            before = writer.done
            until(lambda before=before: writer.done > before + 20, what="writes between two kills")
            process.kill()
            process.start()
        until(lambda: not writer.unknown or client.gcounter("account").value, what="the node to be back")
        writer.stop()
        assert writer.refused == 0
        writer.settle()
        assert client.gcounter("account").value == writer.done


@pytest.mark.long
def test_sigkill_neither_loses_nor_duplicates_writes(process: Process) -> None:
    check_writes_across_kills(process, 2)


@pytest.mark.long
def test_many_kills(process: Process) -> None:
    check_writes_across_kills(process, 40)


@pytest.mark.long
def test_unknown_writes_can_only_be_settled_by_the_original_node(process: Process, tmp_path: Path) -> None:
    with (
        Proxy(process.address) as proxy,
        crdtsync.connect(proxy.address, timeout=1.0, backoff_max=0.1) as client,
    ):
        writer = CountingWriter(client)
        until(lambda: writer.done > 20, what="writes")
        proxy.blackhole(FROM_TARGET)
        until(lambda: writer.unknown, what="a write with an unknown outcome")
        writer.stop()
        process.kill()
        proxy.heal()
        with pytest.raises(Unreachable, match=proxy.address):
            client.gcounter("account").increment()
        assert writer.unknown[0].address == proxy.address
        process.start(name="stranger", directory=tmp_path / "other")
        with pytest.raises(OutcomeUnknown, match="stranger"):
            writer.settle()
        process.kill()
        process.start()
        until(writer.is_settled, what="the unknown writes to be settled")
        until(lambda: client.gcounter("account").value == writer.done, what="the node to have every write")


@pytest.mark.long
def test_failover_reads_its_own_writes(cluster: list[Served]) -> None:
    a, b = cluster
    with crdtsync.connect([a.address, b.address], timeout=10.0) as client:
        for number in range(20):
            there, other = (a, b) if client.name == "a" else (b, a)
            client.orset("seen").add(number)
            there.proxy.cut()
            assert number in client.orset("seen")
            assert client.name == other.node.name
            there.proxy.heal()
        assert client.orset("seen").value == set(range(20))
        assert client.status()["counters"]["failovers"] >= 20


def test_node_identity_is_checked_on_every_new_connection(stack: ExitStack) -> None:
    """No call fails if the node at an address is replaced, or loses its data, between two calls."""
    a, b = Served(stack, name="a"), Served(stack, name="b")
    with crdtsync.connect(a.address, attempts=6, backoff_max=0.05) as client:
        client.flag("f").enable()
        a.proxy.target = b.server.address
        a.proxy.cut()
        a.proxy.heal()
        until(lambda: not client._caller.nodes.current.known, what="the disconnect to be noticed")
        with pytest.raises(InvalidToken, match=r"b at .* cannot catch up with this session"):
            _ = client.flag("f").value
        client.forget()
        assert (client.flag("f").value, client.name) == (False, "b")
        assert client.status()["counters"]["connects"] > 1

    async def main() -> None:
        async with crdtsync.aio.connect(a.address, attempts=6, backoff_max=0.05) as client:
            assert client.name == "b"
            await client.flag("g").enable()
            a.proxy.target = a.server.address
            a.proxy.cut()
            a.proxy.heal()
            await until_async(lambda: not client._caller.nodes.current.known)
            with pytest.raises(InvalidToken, match="a at"):
                await client.flag("g").value()

    asyncio.run(main())


def test_writes_to_a_standalone_node_are_readable_on_its_first_peer(stack: ExitStack) -> None:
    """A standalone node's tokens carry its own name, so the client must refresh them."""
    later = stack.enter_context(Proxy())
    a = Served(stack, name="a", listen="127.0.0.1:0", **QUICK)
    with crdtsync.connect([a.address, later.address], timeout=10.0) as client:
        client.bucket("one").flag("f").enable()
        client.bucket("two").flag("f").enable()
        b = Served(stack, name="b", listen="127.0.0.1:0", join=(a.node.address,), **QUICK)
        later.target = b.server.address
        client.bucket("three").flag("f").enable()
        a.proxy.cut()
        assert client.name == "a"
        assert all(client.bucket(name).flag("f").value for name in ("one", "two", "three"))
        assert client.name == "b"


@pytest.mark.long
def test_increments_during_failovers(cluster: list[Served]) -> None:
    a, b = cluster
    with crdtsync.connect([a.address, b.address], timeout=3.0, backoff_max=0.05) as client:
        writer = CountingWriter(client)
        for _ in range(4):
            for served in (a, b):
                before = writer.done
                until(lambda before=before: writer.done > before + 5, what="writes between two failures")
                served.proxy.cut()
                before = writer.done
                until(lambda before=before: writer.done > before + 5 or writer.unknown, what="writes elsewhere")
                served.proxy.heal()
        writer.stop()
        assert writer.refused == 0
        until(writer.is_settled, what="the unknown writes to be settled")
        until(lambda: a.node.digest() == b.node.digest(), what="both nodes to agree")
        assert a.node.gcounter("account").value == writer.done


@pytest.mark.long
def test_stream_survives_disconnects(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.core.batching.BATCH_OPERATIONS", 10)
    monkeypatch.setattr("crdtsync.client.core.batching.WINDOW", 8)
    with crdtsync.connect(served.address, backoff_max=0.05) as client:
        total = 6_000
        with client.stream() as stream:
            counter = stream.gcounter("k")
            for number in range(total):
                counter.increment()
                if number % 1_000 == 999:
                    served.proxy.cut()
                    served.proxy.heal()
        assert stream.answered == total
        assert client.gcounter("k").value == total
        assert client.status()["counters"]["stream_reconnects"] > 0


@pytest.mark.long
def test_stream_survives_sigkill(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.core.batching.BATCH_OPERATIONS", 50)
    with crdtsync.connect(process.address, timeout=30.0, attempts=1000) as client:
        with client.stream() as stream:
            counter = stream.gcounter("k")
            for number in range(20_000):
                counter.increment()
                if number == 10_000:
                    process.kill()
                    process.start()
        assert client.gcounter("k").value == 20_000


@pytest.mark.long
def test_stream_keeps_its_batches_while_the_node_is_down(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.core.batching.BATCH_OPERATIONS", 10)
    monkeypatch.setattr("crdtsync.client.core.batching.WINDOW", 4)
    with crdtsync.connect(process.address) as client:
        stream = client.stream()
        for _ in range(100):
            stream.gcounter("k").increment()
        stream.flush()
        process.kill()
        with client.deadline(0.3), pytest.raises((OutcomeUnknown, Unreachable, DeadlineExceeded)):
            for _ in range(100):
                stream.gcounter("k").increment()
        left = sum(operations for _, operations in stream.unanswered)
        assert left > 0
        process.start()
        stream.flush()
        assert client.gcounter("k").value == stream.answered


@pytest.mark.long
def test_stream_does_not_fail_over_after_an_unknown_outcome(cluster: list[Served]) -> None:
    a, b = cluster
    times = {"timeout": 2.0, "attempt_timeout": 0.4, "connect_timeout": 0.4, "backoff_max": 0.05}
    with crdtsync.connect([a.address, b.address], **times) as client:
        stream = client.stream()
        stream.gcounter("k").increment()
        stream.flush()
        a.proxy.blackhole(FROM_TARGET)  # first, since the stream may send an operation before it is flushed
        stream.gcounter("k").increment()
        with pytest.raises(OutcomeUnknown):
            stream.flush()
        assert a.node.gcounter("k").value == 2
        client.flag("elsewhere").enable()
        assert client.name == "b"
        stream.gcounter("k").increment()
        with pytest.raises(OutcomeUnknown):
            stream.flush()
        a.proxy.heal()
        stream.close()
        until(lambda: a.node.digest() == b.node.digest(), what="both nodes to agree")
        assert (a.node.gcounter("k").value, stream.answered, client.status()["unsettled"]) == (3, 3, 0)


def test_stream_reports_rejected_batches(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.core.batching.BATCH_OPERATIONS", 3)
    with crdtsync.connect(served.address) as client:
        client.map("m").lwwregister("f").set(1)
        stream = client.stream()
        stream.gcounter("a").increment()
        stream.gcounter("a").increment()
        stream.gcounter("a").increment()
        stream.gcounter("b").increment()
        stream.map("m").flag("f").enable()
        stream.cut()
        stream.orset("s").remove("absent")
        stream.cut()
        stream.gcounter("c").increment()
        with pytest.raises(crdtsync.errors.FieldTypeError):
            stream.flush()
        assert [(each.first, each.operations, type(each.error)) for each in stream.refused_batches] == [
            (3, 2, crdtsync.errors.FieldTypeError), (5, 1, KeyError),
        ]  # fmt: skip
        stream.close()
        assert {item.key: item.value for item in client.items()} == {"a": 3, "c": 1, "m": {"f": 1}}


def test_refused_connection_means_the_write_was_not_applied() -> None:
    """Only gRPC's error text distinguishes this from a lost connection. This fails if a release rewords it."""
    address = free_address()
    config = ConnectConfig()
    caller = Caller(Nodes(address, config, random.Random()), config, random.Random())
    apply = UnaryCall(caller.nodes.current, "Apply", b"", 5.0)
    blocking, asynchronous = SyncDriver(caller), AsyncDriver(caller)
    with pytest.raises(CallFailed) as caught:
        blocking._take(apply)
    assert not caught.value.maybe_applied
    blocking.close()
    caller.closed = False

    async def main() -> None:
        with pytest.raises(CallFailed) as caught:
            await on_grpc_loop(asynchronous._take(apply))
        assert not caught.value.maybe_applied
        await asynchronous.close()

    asyncio.run(main())


@pytest.mark.long
def test_watcher_resumes_on_the_next_node(cluster: list[Served]) -> None:
    a, b = cluster
    with crdtsync.connect([a.address, b.address], backoff_max=0.1) as client:
        seen: dict[str, Any] = {}
        with client.watch() as changes:
            for number in range(6):
                there = a if number % 2 == 0 else b
                b.node.orset(f"s{number}").add(number)
                while f"s{number}" not in seen:
                    change = changes.next(30.0)
                    assert change is not None
                    seen[change.key] = change.value
                there.proxy.cut()
                a.node.orset(f"during{number}").add(number)
                until(
                    lambda number=number: client.status()["counters"].get("watch_reconnects", 0) > 0, what="a reconnect"
                )
                there.proxy.heal()
            while not {f"during{number}" for number in range(6)} <= seen.keys():
                change = changes.next(30.0)
                assert change is not None
                seen[change.key] = change.value
        assert seen == {f"{name}{number}": {number} for number in range(6) for name in ("s", "during")}


def test_reconnecting_watcher_ends_when_the_client_closes(served: Served) -> None:
    settings: dict[str, Any] = {"timeout": 10.0, "backoff_min": 0.001, "backoff_max": 0.002}
    for _ in range(3):
        with crdtsync.connect(served.address, **settings) as client:
            changes = client.watch()
            served.proxy.cut()
            until(lambda client=client: client.status()["counters"].get("retries", 0) > 1, what="a second retry")
        assert changes.next(30.0) is None
        served.proxy.heal()

    async def main() -> None:
        async with crdtsync.aio.connect(served.address, **settings) as client:
            changes = client.watch()
            await changes.start()
            served.proxy.cut()
            await until_async(lambda: client.status()["counters"].get("retries", 0) >= 2)
        assert await changes.next(30.0) is None

    asyncio.run(main())


@pytest.fixture
def failing_disk(stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> Served:
    """A node that syncs before each response, on a disk where every sync fails."""

    async def fail(workers: Workers) -> None:
        raise JournalFailed("The disk is gone.")

    monkeypatch.setattr(Workers, "durable", fail)
    return Served(stack, name="a", durability="each")


@pytest.mark.long
def test_failed_sync_leaves_the_outcome_unknown(failing_disk: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    """The write is in the WAL and survives most crashes, so repeating it under a new id would apply it twice."""
    with crdtsync.connect(failing_disk.address, timeout=1.0, backoff_max=0.05) as client:
        with pytest.raises(OutcomeUnknown) as caught:
            client.gcounter("k").increment()
        assert client.status()["unsettled"] == 1
        stream = client.stream()
        stream.gcounter("k").increment()
        with pytest.raises(OutcomeUnknown):
            stream.flush()
        assert (stream.refused_batches, len(stream.unanswered)) == ([], 1)
        monkeypatch.undo()
        stream.close()
        with client.batch(request_id=caught.value.request_id) as batch:
            client.gcounter("k").increment()
        assert (batch.repeated, client.gcounter("k").value, client.status()["unsettled"]) == (True, 2, 0)


def test_write_rejected_by_a_failed_wal_is_not_unknown(failing_disk: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*arguments: Any, **more: Any) -> None:
        raise JournalFailed("The disk is gone.")

    monkeypatch.setattr(failing_disk.node.local, "apply_batch", refuse)
    with crdtsync.connect(failing_disk.address) as client:
        with pytest.raises(JournalFailed):
            client.gcounter("k").increment()
        stream = client.stream()
        stream.gcounter("k").increment()
        with pytest.raises(JournalFailed):
            stream.close()
        assert (len(stream.refused_batches), client.status()["unsettled"]) == (1, 0)


def test_batch_interrupted_after_its_response_stays_on_its_node(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another node would apply it a second time."""

    def interrupted(caller: Caller, kind: Any, answer: bytes) -> Any:
        if kind is data.ApplyResponse:
            raise KeyboardInterrupt
        return read(caller, kind, answer)

    read = Caller.read
    with crdtsync.connect(served.address, backoff_max=0.05) as client:
        stream = client.stream()
        stream.gcounter("k").increment()
        stream.flush()
        served.proxy.cut()
        served.proxy.heal()
        stream.gcounter("k").increment()
        monkeypatch.setattr(Caller, "read", interrupted)
        with pytest.raises(KeyboardInterrupt):
            stream.flush()
        monkeypatch.undo()
        assert (served.node.gcounter("k").value, client.status()["unsettled"]) == (2, 1)
        stream.close()
        assert (client.gcounter("k").value, client.status()["unsettled"]) == (2, 0)


def test_watch_interrupted_while_starting_is_closed(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller never received the watcher, so it cannot close it."""

    def interrupted(watcher: RemoteWatcher, patience: float) -> None:
        until(lambda: served.server.status()["watches"] == 1, what="the watch")
        raise KeyboardInterrupt

    monkeypatch.setattr(RemoteWatcher, "_await_start", interrupted)
    with crdtsync.connect(served.address) as client:
        with pytest.raises(KeyboardInterrupt):
            client.watch()
        until(lambda: served.server.status()["watches"] == 0, what="the watch to end on the node")


def test_watch_fails_over_from_a_node_at_its_watcher_limit(stack: ExitStack) -> None:
    full, free = (stack.enter_context(crdtsync.open(None, name=name)) for name in "ab")
    addresses = [
        stack.enter_context(crdtsync.serve(node, stop_grace=0.1, watchers_max=most)).address
        for node, most in ((full, 1), (free, 10))
    ]
    first = stack.enter_context(crdtsync.connect(addresses[0]))
    stack.enter_context(first.watch())
    with crdtsync.connect(addresses, backoff_max=0.05) as client, client.watch() as changes:
        free.flag("f").enable()
        change = changes.next(30.0)
        assert change is not None and change.key == "f"


def test_watcher_with_a_full_queue_ends_when_the_client_closes(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.sync.watcher.READ_AHEAD", 1)
    before = set(threading.enumerate())
    with crdtsync.connect(served.address) as client:
        changes = client.watch()
        for number in range(30):
            served.node.flag(f"f{number}").enable()
        until(lambda: changes._queue.full(), what="a full queue")
        watching = set(threading.enumerate()) - before
    until(
        lambda: not any(thread.is_alive() for thread in watching if "watch" in thread.name), what="the thread to exit"
    )


def test_results_larger_than_one_message_are_paged(stack: ExitStack) -> None:
    node = stack.enter_context(crdtsync.open(None))
    server = stack.enter_context(crdtsync.serve(node, stop_grace=0.1, message_bytes_max=128 * KIB, page_bytes=2000))
    client = stack.enter_context(crdtsync.connect(server.address))
    keys = [f"r{number}" for number in range(40)]
    node.set_many(keys, ["x" * 10_000] * 40)
    assert list(client.read_many(keys, type="lwwregister")) == ["x" * 10_000] * 40
    fields = [f"field {number:04}" for number in range(1000)]
    with node.batch():
        for field in fields:
            node.map("m").flag(field).enable()
    assert client.map("m").fields() == fields
