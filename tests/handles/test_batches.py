"""Batches are atomic and ordered, and are bound to one bucket, thread and task."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import pytest

from crdtsync import Node
from crdtsync.errors import BatchMisuse, BatchTooLarge, CounterOverflow, FieldTypeError, InvalidValue, ValueTooLarge
from tests.handles.conftest import Data


def all_items(node: Data) -> list[Any]:
    return list(node.items())


def test_a_batch_commits_on_exit_as_one_wal_record(node: Data, backing: Node) -> None:
    node.pncounter("a").increment()
    records = backing.status()["storage"]["last_record"]
    with node.batch():
        node.pncounter("a").increment(2)
        node.orset("s").update(["x", "y"])
        node.orset("s").discard("x")
        node.map("m").lwwregister("f").set(1)
        assert node.pncounter("a").value == 1, "reads do not see the open batch"
        assert list(node.keys()) == ["a"]
        assert len(node.orset("s")) == 0
    assert [(item.key, item.value) for item in node.items()] == [("a", 3), ("m", {"f": 1}), ("s", {"y"})]
    assert backing.status()["storage"]["last_record"] == records + 1


def test_an_empty_batch_writes_no_wal_record(node: Data, backing: Node) -> None:
    records = backing.status()["storage"]["last_record"]
    with node.batch(sync=True):
        node.orset("s").update([])
    assert backing.status()["storage"]["last_record"] == records


def test_an_exception_discards_the_batch(node: Data) -> None:
    node.pncounter("a").increment()
    before = (all_items(node), node.clock(), node.digest())
    with pytest.raises(ZeroDivisionError), node.batch():
        node.pncounter("a").increment()
        node.bucket("default").flag("f").enable()
        _ = 1 / 0
    assert (all_items(node), node.clock(), node.digest()) == before
    node.pncounter("a").increment()
    assert node.pncounter("a").value == 2, "the next write is not part of the failed batch"


def failing_write(node: Data, how: str) -> None:
    if how == "remove":
        node.orset("s").remove("absent")
    elif how == "field":
        node.map("m").flag("f").enable()
    else:
        node.pncounter("a").increment(2**63 - 1)
        node.pncounter("a").increment(2**63 - 1)


@pytest.mark.parametrize(("how", "error"), [("remove", KeyError), ("field", FieldTypeError), ("full", CounterOverflow)])
def test_a_failure_at_commit_discards_the_batch(node: Data, how: str, error: type[Exception]) -> None:
    node.map("m").lwwregister("f").set(1)
    before = (all_items(node), node.clock(), node.digest())
    with pytest.raises(error), node.batch():
        node.pncounter("b").increment()
        failing_write(node, how)
        node.pncounter("c").increment()
    assert (all_items(node), node.clock(), node.digest()) == before


def test_operations_see_earlier_operations_of_the_batch(node: Data) -> None:
    with node.batch():
        node.orset("s").add("x")
        node.orset("s").remove("x")
        node.map("m").lwwregister("f").set(1)
        node.map("m").remove("f")
        node.map("m").pncounter("f").increment()
        node.pncounter("c").increment(5)
        node.pncounter("c").reset()
        node.pncounter("c").increment(2)
        node.delete("gone")
    assert {item.key: item.value for item in node.items()} == {"m": {"f": 1}, "c": 2}
    with pytest.raises(FieldTypeError), node.batch():
        node.map("n").lwwregister("f").set(1)
        node.map("n").pncounter("f").increment()
    assert not node.map("n").exists


def test_an_invalid_value_is_refused_at_the_call(node: Data) -> None:
    with node.batch():
        with pytest.raises(InvalidValue):
            node.lwwregister("r").set(object())
        node.lwwregister("r").set(1)
    assert node.lwwregister("r").value == 1


def test_an_element_too_long_for_its_row_key_is_refused_at_the_call(node: Data) -> None:
    tags, long = node.orset("s"), "x" * 70_000
    with node.batch():
        for call in (tags.add, tags.discard, tags.remove, lambda element: tags.update(["y", element])):
            with pytest.raises(ValueTooLarge, match="An element takes 70,005 bytes"):
                call(long)
        tags.add("z")
    assert tags.value == {"z"}


def test_an_oversized_write_leaves_the_open_batch_unchanged(open_data: Callable[..., Data]) -> None:
    node = open_data(cluster={"batch_bytes_max": 100_000, "value_bytes_max": 50_000})
    with node.batch():
        node.lwwregister("a").set("x" * 45_000)
        node.lwwregister("b").set("x" * 45_000)
        with pytest.raises(BatchTooLarge):
            node.lwwregister("c").set("x" * 45_000)
        node.flag("d").enable()
    assert list(node.keys()) == ["a", "b", "d"]


def test_a_nested_batch_joins_the_outer_one(node: Data) -> None:
    with node.batch():
        node.pncounter("a").increment()
        with node.batch(), node.bucket("default").batch():
            node.pncounter("a").increment(10)
        assert node.pncounter("a").value == 0
    assert node.pncounter("a").value == 11


def test_a_failed_nested_batch_discards_only_its_own_writes(node: Data) -> None:
    with node.batch():
        node.pncounter("a").increment()
        with pytest.raises(ZeroDivisionError), node.batch():
            node.pncounter("a").increment(10)
            _ = 1 / 0
        node.pncounter("a").increment(100)
    assert node.pncounter("a").value == 101
    with pytest.raises(ZeroDivisionError), node.batch(), node.batch():
        node.pncounter("a").increment()
        _ = 1 / 0
    assert node.pncounter("a").value == 101


def test_a_batch_is_bound_to_one_bucket(node: Data) -> None:
    other = node.bucket("other")
    with node.batch():
        other.pncounter("a").increment()  # the first write binds the batch
        with pytest.raises(BatchMisuse):
            node.pncounter("a").increment()
    assert (other.pncounter("a").value, node.pncounter("a").value) == (1, 0)
    with other.batch():
        with pytest.raises(BatchMisuse):
            node.flag("f").enable()
        with pytest.raises(BatchMisuse), node.bucket("default").batch():
            pass
    assert node.status()["counters"]["batch_misuse"] == 3


def test_batches_of_two_nodes_are_independent(node: Data, open_data: Callable[..., Data]) -> None:
    other = open_data()
    with node.batch():
        node.pncounter("a").increment()
        with other.batch():
            other.pncounter("a").increment(5)
            node.pncounter("a").increment()
        assert (node.pncounter("a").value, other.pncounter("a").value) == (0, 5)
    assert node.pncounter("a").value == 2


def test_batch_size_is_limited(open_data: Callable[..., Data]) -> None:
    node = open_data(cluster={"batch_bytes_max": 100_000, "value_bytes_max": 10_000})
    before = node.digest()
    with pytest.raises(BatchTooLarge), node.batch():
        for number in range(11):
            node.lwwregister(f"r{number}").set("x" * 9_900)
    with pytest.raises(BatchTooLarge), node.batch():
        for number in range(1_200):
            node.map("m").map("f" * 200).pncounter(f"{number:0200}").increment()
    with pytest.raises(BatchTooLarge):
        node.orset("s").update(f"{number:060}" for number in range(1_500))
    assert node.digest() == before
    for start in range(0, 1_500, 500):
        node.orset("s").update(f"{number:060}" for number in range(start, start + 500))
    with pytest.raises(BatchTooLarge), node.batch():  # outside a batch, large removals are split into steps
        node.orset("s").clear()
    with pytest.raises(BatchTooLarge), node.batch():
        node.delete("s")
    assert len(node.orset("s")) == 1_500
    assert node.status()["counters"]["batch_too_large"] == 5


def test_a_batch_cannot_be_reused(node: Data) -> None:
    batch = node.batch()
    with batch:
        node.flag("f").enable()
    with pytest.raises(BatchMisuse), batch:
        pass
    assert node.flag("f").value


def test_other_threads_are_not_in_the_batch(node: Data) -> None:
    with node.batch():
        node.pncounter("a").increment()
        thread = threading.Thread(target=lambda: node.pncounter("a").increment(10))
        thread.start()
        thread.join()
        assert node.pncounter("a").value == 10
    assert node.pncounter("a").value == 11


def test_tasks_are_not_in_each_others_batches(node: Data) -> None:
    """A task inherits its creator's context, including the open batch, but must not write into that batch."""
    steps: list[int] = []

    async def alone() -> None:
        node.pncounter("a").increment(10)
        steps.append(node.pncounter("a").value)

    async def with_batch(amount: int, ready: asyncio.Event, go: asyncio.Event) -> None:
        with node.batch():
            node.pncounter("b").increment(amount)
            ready.set()
            await go.wait()
            node.pncounter("b").increment(amount)

    async def main() -> None:
        with node.batch():
            node.pncounter("a").increment()
            await asyncio.create_task(alone())
            await asyncio.to_thread(node.pncounter("a").increment, 100)
            steps.append(node.pncounter("a").value)
        ready, go = [asyncio.Event(), asyncio.Event()], asyncio.Event()
        tasks = [asyncio.create_task(with_batch(n + 1, ready[n], go)) for n in range(2)]
        for event in ready:
            await event.wait()
        steps.append(node.pncounter("b").value)
        go.set()
        await asyncio.gather(*tasks)

    asyncio.run(main())
    assert steps == [10, 110, 0]
    assert (node.pncounter("a").value, node.pncounter("b").value) == (111, 6)


def test_a_task_that_outlives_the_batch_writes_on_its_own(node: Data) -> None:
    async def later(go: asyncio.Event) -> None:
        await go.wait()
        node.pncounter("a").increment()

    async def main() -> None:
        go = asyncio.Event()
        with node.batch():
            task = asyncio.create_task(later(go))
            await asyncio.sleep(0)
        go.set()
        await task

    asyncio.run(main())
    assert node.pncounter("a").value == 1


def test_a_failed_nested_batch_does_not_bind_the_outer_one_to_its_bucket(node: Data) -> None:
    with node.batch():
        with pytest.raises(ZeroDivisionError), node.batch():
            node.bucket("elsewhere").flag("f").enable()
            _ = 1 / 0
        node.flag("f").enable()
    assert node.flag("f").value and not node.bucket("elsewhere").flag("f").value
