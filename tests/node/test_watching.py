"""Watchers on one node: order, coalescing, resuming and slow readers."""

from __future__ import annotations

import asyncio
import os
import signal
import threading
from typing import Any

import pytest

from crdtsync import Change, Node
from crdtsync.errors import Closed, Forked, InvalidKey, InvalidToken, RowDamaged, SlowConsumer
from crdtsync.node import chunked_read
from crdtsync.rows.txn import SLICE
from tests.node.listeners import listener_count
from tests.platforms.marks import needs
from tests.storage.helpers import PART, add, open_store, publish
from tests.system.integration.waiting import until_async


def drain(watcher: Any) -> list[Change]:
    """Return all changes that are available now."""
    reported = []
    while (change := watcher.next(0)) is not None:
        reported.append(change)
    return reported


def seen(changes: list[Change]) -> list[tuple[Any, ...]]:
    return [(change.key, *change.path, change.type, change.value, change.deleted) for change in changes]


def test_changes_carry_the_current_state(node: Node) -> None:
    node.pncounter("before").increment()
    with node.watch() as changes:
        assert changes.next(0) is None
        node.pncounter("a").increment(2)
        node.map("m").map("in").lwwregister("f").set([1])
        node.orset("s").update(["x", "y"])
        node.orset("s").clear()
        node.bucket("other").flag("f").enable()
        assert seen(drain(changes)) == [
            ("a", "pncounter", 2, False), ("m", "in", "f", "lwwregister", [1], False), ("s", "orset", None, True),
        ]  # fmt: skip
        node.pncounter("a").increment()
        assert changes.next(0) == Change("default", "a", "pncounter", (), 3, False, node.bucket("default").token())


def test_changes_are_coalesced_by_object(node: Node) -> None:
    with node.watch() as changes:
        for number in range(100):
            node.pncounter(f"c{number % 3}").increment()
        assert seen(drain(changes)) == [(f"c{n}", "pncounter", 34 if n == 0 else 33, False) for n in range(3)]
        node.pncounter("c1").increment()
        node.pncounter("c0").increment()
        assert [change.key for change in drain(changes)] == ["c1", "c0"]


def test_prefix_bucket_and_values(node: Node) -> None:
    other = node.bucket("other")
    watchers = {
        "prefix": node.watch("prod"), "other": other.watch(), "named": node.watch(bucket="other"),
        "all": node.watch(bucket=None), "bare": node.watch("prod", values=False),
    }  # fmt: skip
    node.orset("product").add("x")
    node.orset("pro").add("x")
    other.orset("product").add("y")
    reported = {
        name: [(change.bucket, change.key, change.value) for change in drain(w)] for name, w in watchers.items()
    }
    mine, short, theirs = ("default", "product", {"x"}), ("default", "pro", {"x"}), ("other", "product", {"y"})
    assert reported == {
        "prefix": [mine], "other": [theirs], "named": [theirs], "all": [mine, short, theirs],
        "bare": [("default", "product", None)],
    }  # fmt: skip
    node.delete("product")
    assert [(change.value, change.deleted) for change in drain(watchers["bare"])] == [(None, True)]
    assert len(node.status()["watchers"]) == 5
    with pytest.raises(InvalidKey):
        node.watch("\0")
    with pytest.raises(InvalidToken):
        node.watch(after="nonsense")


def test_the_token_advances_past_unwatched_keys(node: Node) -> None:
    """A watcher of a quiet prefix can then resume from its current position instead of its starting point."""
    with node.watch("quiet") as changes:
        node.pncounter("busy").increment()
        assert changes.token == node.token()
        node.pncounter("quiet").increment()
        assert changes.token != node.token(), "that change has not been reported yet"
        assert [change.token for change in drain(changes)] == [node.token()]


def test_the_token_does_not_run_ahead_of_a_partly_reported_snapshot(open_node: Any) -> None:
    """The version vector is installed at once, but rows are reported in slices with an empty queue between them."""
    node, server = open_node(), open_store(seed=2, name="server")
    node._store.core.slice_rows = 2
    publish(server)
    server.transact("default", lambda txn: [add(txn, f"k{number}", 1) for number in range(7)])
    store, reported, tokens = node._store, list[str](), list[tuple[int, str]]()
    store.identity.publish(server.identity.cluster())
    clock = server.buckets.clock("default")
    part, after = server.deltas.scan("default", b"", PART)
    store.staging.add("default", clock, store.applier.decode("default", part), after)
    with node.watch() as changes:

        def poll() -> None:
            reported.extend(change.key for change in drain(changes))
            tokens.append((len(reported), changes.token))

        store.core.let_others_in = poll
        store.installer.finish("default", [], clock, {}, 0)
        poll()
    assert reported == [f"k{number}" for number in range(7)]
    assert any(0 < count < 7 for count, _ in tokens), "the snapshot was reported in several slices"
    for count, token in tokens:
        with node.watch(after=token) as resumed:
            assert {*reported[:count], *(change.key for change in drain(resumed))} == set(reported)
    assert tokens[-1][1] == node.token()


def test_changes_made_during_delivery_are_reported_afterwards(node: Node) -> None:
    with node.watch() as changes:
        for name in "abc":
            node.pncounter(name).increment()
        first = changes.next(0)
        node.pncounter("a").increment()
        node.pncounter("c").increment()
        rest = drain(changes)
    assert first is not None
    assert [change.key for change in rest] == ["b", "c", "a", "c"]
    assert {change.key: change.value for change in rest} == {"a": 2, "b": 1, "c": 2}


@pytest.mark.parametrize("values", [True, False])
def test_a_large_set_is_read_consistently_without_blocking_writers(
    open_node: Any, monkeypatch: pytest.MonkeyPatch, values: bool
) -> None:
    monkeypatch.setattr(chunked_read, "SCAN_SLICE", SLICE)
    node = open_node(collect_interval=1000.0)
    large, last, moved = node.orset("s"), "99999", list[str]()
    large.update([*(f"{number:05}" for number in range(3 * SLICE)), last])
    if not values:  # one live element is left: the set is never empty
        large.clear()
        large.add(last)

    def move() -> None:
        """Remove an element ahead of the scan position and add one behind it."""
        moved.append(f"-{len(moved):04}")
        with node.batch():
            large.discard(moved[-2] if moved[1:] else last)
            large.add(moved[-1])

    def let_in() -> None:
        writer = threading.Thread(target=move)
        writer.start()
        writer.join(30)
        assert not writer.is_alive(), "the read blocks writers"

    with node.watch(values=values) as changes:
        large.add(last)
        node._store.core.let_others_in = let_in
        change = changes.next(0)
        node._store.core.let_others_in = lambda: None
        assert change is not None and len(moved) >= 3
        assert not change.deleted
        assert not values or (len(change.value) == 3 * SLICE + 1 and moved[-1] in change.value)
        assert [change.key for change in drain(changes)] == ["s"], "the set has changed since"


def test_a_slow_reader_gets_slow_consumer_and_can_resume(open_node: Any) -> None:
    node = open_node(watch_pending_max=10)
    with node.watch() as changes:
        node.pncounter("first").increment()
        first = changes.next(0)
        assert first is not None
        for number in range(11):
            node.pncounter(f"c{number}").increment()
        with pytest.raises(SlowConsumer):
            changes.next(0)
        assert list(changes) == []
    with node.watch(after=first.token) as changes:
        assert [change.key for change in drain(changes)] == sorted(f"c{number}" for number in range(11))
    assert node.status()["counters"]["slow_consumer"] == 1


def test_a_reader_waits_and_ends_with_the_node(open_node: Any) -> None:
    node = open_node()
    reported: list[Change] = []
    changes = node.watch()
    reader = threading.Thread(target=lambda: reported.extend(changes))
    reader.start()
    writers = [threading.Thread(target=lambda n=n: node.orset("s").add(n)) for n in range(4)]
    for thread in writers:
        thread.start()
    for thread in writers:
        thread.join()
    while not (reported and reported[-1].value == {0, 1, 2, 3}):
        assert reader.is_alive()
    node.close()
    reader.join(30)
    assert not reader.is_alive()
    assert changes.closed
    assert changes.next() is None


@needs("fork")
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # warns about forking with threads, which is tested
def test_a_forked_child_gets_forked_errors_at_once(node: Node) -> None:
    """This holds even if a parent thread holds the store lock, which the child can never release."""
    watcher = node.watch()
    held, release = threading.Event(), threading.Event()

    def hold() -> None:
        with node._store.lock:
            held.set()
            release.wait(30)

    holding = threading.Thread(target=hold)
    holding.start()
    assert held.wait(30)
    child = os.fork()
    if child == 0:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(10)  # kills the child if it hangs
        reported = 0
        try:
            with watcher:
                for call in (watcher.next, lambda: watcher.token):
                    try:
                        call()
                    except Forked:
                        reported += 1
        finally:
            os._exit(reported)
    release.set()
    holding.join()
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 2
    node.pncounter("c").increment()
    assert watcher.next(10) is not None


def test_watching_in_async_code(node: Node) -> None:
    async def main() -> list[Change]:
        reported = []
        async with node.aio.watch("k") as changes:
            asyncio.get_running_loop().call_later(0.01, node.pncounter("k1").increment)
            async for change in changes:
                reported.append(change)
                if len(reported) == 1:
                    threading.Thread(target=node.pncounter("k2").increment).start()
                else:
                    break
            assert changes.token == reported[-1].token
        return reported

    assert [(change.key, change.value) for change in asyncio.run(main())] == [("k1", 1), ("k2", 1)]
    assert node.status()["watchers"] == []


def test_many_async_watchers_end_with_the_node(open_node: Any) -> None:
    node = open_node()

    async def reader(started: asyncio.Event) -> list[str]:
        changes = node.aio.watch()
        started.set()
        return [change.key async for change in changes]

    async def main() -> list[list[str]]:
        events = [asyncio.Event() for _ in range(50)]
        tasks = [asyncio.create_task(reader(event)) for event in events]
        for event in events:
            await event.wait()
        node.flag("f").enable()
        await asyncio.sleep(0)
        await until_async(lambda: not any(watcher.pending for watcher in node.notifier.watchers))
        await node.aio.close()
        return await asyncio.gather(*tasks)

    assert asyncio.run(main()) == [["f"]] * 50


def test_closing_the_last_watcher_removes_the_listener(node: Node) -> None:
    with node.watch():
        assert listener_count(node) == 1
    assert listener_count(node) == 0
    assert node.local.store.core.on_change == []


def test_watching_a_closing_node_raises_closed(node: Node) -> None:
    """Such a watcher would wait forever."""
    node.notifier.close()
    with pytest.raises(Closed):
        node.watch()


def test_a_corrupt_object_does_not_block_other_changes(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """The corrupt object is reported once it has been repaired."""
    watcher = node.watch()
    node.flag("a").enable()
    node.flag("b").enable()
    read = watcher._read

    def read_or_refuse(name: str, prefix: bytes) -> Any:
        if prefix.startswith(b"a"):
            raise RowDamaged("a")
        return read(name, prefix)

    monkeypatch.setattr(watcher, "_read", read_or_refuse)
    with pytest.raises(RowDamaged):
        watcher.next(0)
    change = watcher.next(0)
    assert change is not None and change.key == "b"


def test_a_watcher_closed_during_notification_does_not_affect_others(node: Node) -> None:
    """A finalizer may close a watcher mid-notification. Other watchers and snapshot transfers still get the change."""

    def add_self_closing_watcher() -> None:
        watcher = node.watch()

        def end() -> None:
            watcher.wake = None
            watcher.close()

        watcher.wake = end

    add_self_closing_watcher()
    stays = node.watch()
    node.pncounter("c").increment()
    assert stays.pending == 1
    stays.close()
    add_self_closing_watcher()
    notified: list[bytes] = []
    node.local.store.core.on_change.append(lambda _, changed, __: notified.extend(changed))
    node.pncounter("c").increment()
    assert len(notified) == 1
