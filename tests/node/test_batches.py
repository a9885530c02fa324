"""Batches that wait for fsync. See tests/handles for the other batch tests."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import pytest

from crdtsync.storage.wal.log import WriteAheadLog


def test_async_batches_wait_for_the_disk(open_node: Any) -> None:
    node = open_node(durability="os")  # no background syncs

    async def main() -> None:
        async with node.aio.batch(sync=True):
            node.pncounter("a").increment()
        storage = node.status()["storage"]
        assert storage["synced_record"] == storage["last_record"]
        with pytest.raises(ZeroDivisionError):
            async with node.aio.batch():
                node.pncounter("a").increment()
                _ = 1 / 0

    asyncio.run(main())
    assert node.pncounter("a").value == 1


def test_sync_batches_are_durable_when_they_return(open_node: Any) -> None:
    node = open_node(durability="os")
    with node.batch(), node.batch(sync=True):
        node.pncounter("a").increment()
    storage = node.status()["storage"]
    assert storage["synced_record"] == storage["last_record"]


def test_async_batches_do_not_block_the_event_loop(open_node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Even with durability "each", the fsync wait happens on another thread."""
    node = open_node(durability="each")
    waited, wait_durable = [], WriteAheadLog.wait_durable

    def wait(wal: WriteAheadLog, record: int) -> None:
        waited.append(threading.get_ident())
        wait_durable(wal, record)

    monkeypatch.setattr(WriteAheadLog, "wait_durable", wait)

    async def main() -> None:
        async with node.aio.batch(request_id="once") as batch:
            node.flag("a").enable()
        assert not batch.repeated

    asyncio.run(main())
    storage = node.status()["storage"]
    assert storage["synced_record"] == storage["last_record"]
    assert waited and threading.get_ident() not in waited


@pytest.mark.parametrize("with_id", [False, True])
def test_a_recursion_error_in_a_batch_leaves_the_node_writable(open_node: Any, with_id: bool) -> None:
    """A batch that runs out of stack while committing must not end up in the WAL but missing from memory."""
    node = open_node()

    def visit(depth: int) -> None:
        with node.batch(request_id=f"visit {depth}" if with_id else None):
            node.pncounter("a").increment()
            node.pncounter("b").increment()
        visit(depth + 1)

    with pytest.raises(RecursionError):
        visit(0)
    node.pncounter("a").increment()
    assert node.pncounter("a").value == node.pncounter("b").value + 1


def test_a_movement_is_revised_only_if_it_is_as_expected(node):
    stock = node.ledger("stock")
    for expected, new, level in [
        ((5, 10), (6, 10), 0),
        (None, (5, 10), 5),
        (None, (6, 10), 5),
        ((5, 11), None, 5),
        ((4, 10), None, 5),
        ((5, 10), (7, 20), 7),
        ((7, 20), None, 0),
    ]:
        node.bucket("default").revise_movement(stock, "sale", expected, new)
        assert stock.value == level
    assert not stock.exists
