"""Watchers on one node: what is told, in what order, coalesced, resumed, and when a reader is too slow."""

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
from tests.storage.helpers import PART, add, open_store, publish


def drain(watcher: Any) -> list[Change]:
    """Everything that is there to be told now."""
    told = []
    while (change := watcher.next(0)) is not None:
        told.append(change)
    return told


def seen(changes: list[Change]) -> list[tuple[Any, ...]]:
    return [(change.key, *change.path, change.type, change.value, change.deleted) for change in changes]


def test_changes_are_told_with_their_state(node: Node) -> None:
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
    told = {name: [(change.bucket, change.key, change.value) for change in drain(w)] for name, w in watchers.items()}
    mine, short, theirs = ("default", "product", {"x"}), ("default", "pro", {"x"}), ("other", "product", {"y"})
    assert told == {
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


def test_the_token_moves_on_past_what_is_not_watched(node: Node) -> None:
    """So a watcher of a quiet prefix can be resumed from where it stands, and not from where it began."""
    with node.watch("quiet") as changes:
        node.pncounter("busy").increment()
        assert changes.token == node.token()
        node.pncounter("quiet").increment()
        assert changes.token != node.token(), "that has not been told yet"
        assert [change.token for change in drain(changes)] == [node.token()]


def test_the_token_does_not_run_ahead_of_a_long_transfer_that_is_being_told(open_node: Any) -> None:
    """Its clock is there at once, and its rows are told slice by slice: between two of them nothing waits here."""
    node, server = open_node(slice_rows=2), open_store(seed=2, name="server")
    publish(server)
    server.transact("default", lambda txn: [add(txn, f"k{number}", 1) for number in range(7)])
    store, told, tokens = node._store, list[str](), list[tuple[int, str]]()
    store.identity.publish(server.identity.cluster())
    clock = server.buckets.clock("default")
    part, after = server.deltas.scan("default", b"", PART)
    store.staging.add("default", clock, store.applier.decode("default", part), after)
    with node.watch() as changes:

        def look() -> None:
            told.extend(change.key for change in drain(changes))
            tokens.append((len(told), changes.token))

        store.core.let_others_in = look
        store.installer.finish("default", [], clock, {}, 0)
        look()
    assert told == [f"k{number}" for number in range(7)]
    assert any(0 < count < 7 for count, _ in tokens), "it was told in several slices"
    for count, token in tokens:
        with node.watch(after=token) as resumed:
            assert {*told[:count], *(change.key for change in drain(resumed))} == set(told)
    assert tokens[-1][1] == node.token()


def test_changes_during_the_telling_are_told_afterwards(node: Node) -> None:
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
def test_writers_get_in_while_a_large_set_is_read_and_one_state_of_it_is_told(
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
        """One element goes where nobody has looked yet, and another one comes where somebody has."""
        moved.append(f"-{len(moved):04}")
        with node.batch():
            large.discard(moved[-2] if moved[1:] else last)
            large.add(moved[-1])

    def let_in() -> None:
        writer = threading.Thread(target=move)
        writer.start()
        writer.join(30)
        assert not writer.is_alive(), "a writer waits until all is read"

    with node.watch(values=values) as changes:
        large.add(last)
        node._store.core.let_others_in = let_in
        change = changes.next(0)
        node._store.core.let_others_in = lambda: None
        assert change is not None and len(moved) >= 3
        assert not change.deleted
        assert not values or (len(change.value) == 3 * SLICE + 1 and moved[-1] in change.value)
        assert [change.key for change in drain(changes)] == ["s"], "it has changed since"


def test_a_slow_reader_is_told_so_and_can_resume(open_node: Any) -> None:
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
    told: list[Change] = []
    changes = node.watch()
    reader = threading.Thread(target=lambda: told.extend(changes))
    reader.start()
    writers = [threading.Thread(target=lambda n=n: node.orset("s").add(n)) for n in range(4)]
    for thread in writers:
        thread.start()
    for thread in writers:
        thread.join()
    while not (told and told[-1].value == {0, 1, 2, 3}):
        assert reader.is_alive()
    node.close()
    reader.join(30)
    assert not reader.is_alive()
    assert changes.closed
    assert changes.next() is None


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # of forking with threads: that is what is tested
def test_a_forked_child_is_told_at_once(node: Node) -> None:
    """Also when a thread that the child does not have holds the store's lock, which nobody then releases."""
    watcher = node.watch()
    held, go_on = threading.Event(), threading.Event()

    def hold() -> None:
        with node._store.lock:
            held.set()
            go_on.wait(30)

    holding = threading.Thread(target=hold)
    holding.start()
    assert held.wait(30)
    child = os.fork()
    if child == 0:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(10)  # else it might wait for ever
        told = 0
        try:
            with watcher:
                for ask in (watcher.next, lambda: watcher.token):
                    try:
                        ask()
                    except Forked:
                        told += 1
        finally:
            os._exit(told)
    go_on.set()
    holding.join()
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 2
    node.pncounter("c").increment()
    assert watcher.next(10) is not None


def test_watching_in_async_code(node: Node) -> None:
    async def main() -> list[Change]:
        told = []
        async with node.aio.watch("k") as changes:
            asyncio.get_running_loop().call_later(0.01, node.pncounter("k1").increment)
            async for change in changes:
                told.append(change)
                if len(told) == 1:
                    threading.Thread(target=node.pncounter("k2").increment).start()
                else:
                    break
            assert changes.token == told[-1].token
        return told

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
        while any(watcher.pending for watcher in node.notifier.watchers):
            await asyncio.sleep(0.001)
        await node.aio.close()
        return await asyncio.gather(*tasks)

    assert asyncio.run(main()) == [["f"]] * 50


def test_no_watcher_no_listener(node: Node) -> None:
    with node.watch():
        assert listener_count(node) == 1
    assert listener_count(node) == 0
    assert node.local.store.core.on_change == []


def test_nobody_begins_to_watch_as_the_node_ends(node: Node) -> None:
    """Such a watcher would wait for ever."""
    node.notifier.close()
    with pytest.raises(Closed):
        node.watch()


def test_an_object_that_is_damaged_holds_nothing_up(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is told when it has been mended."""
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


def test_a_watcher_that_the_collector_ends_while_a_change_is_told_keeps_it_from_nobody(node: Node) -> None:
    """Neither from another watcher, nor from a long transfer, which hears of writes in the same way."""

    def ends() -> None:
        watcher = node.watch()

        def end() -> None:
            watcher.wake = None
            watcher.close()

        watcher.wake = end

    ends()
    stays = node.watch()
    node.pncounter("c").increment()
    assert stays.pending == 1
    stays.close()
    ends()
    heard: list[bytes] = []
    node.local.store.core.on_change.append(lambda _, changed, __: heard.extend(changed))
    node.pncounter("c").increment()
    assert len(heard) == 1
