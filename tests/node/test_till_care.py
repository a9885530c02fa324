"""What a till needs on a bad day: dropped data that is gone, a recount that counts, and advice that works."""

from __future__ import annotations

import asyncio
import re
import time
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import BatchTooLarge, Offline
from tests.node.test_edge import Site, site
from tests.platforms.marks import needs
from tests.system.integration.waiting import until

__all__ = ["site"]
YEAR = 365 * 86_400
SMALL: Any = {"cluster": {"batch_bytes_max": 65_536, "value_bytes_max": 4096, "part_bytes_max": 131_072}}


def files_with(folder: Path, text: bytes) -> list[str]:
    return [file.name for file in folder.rglob("*") if file.is_file() and text in file.read_bytes()]


@needs("online compaction")
def test_compaction_leaves_nothing_of_a_dropped_bucket(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.storage.table.checkpoint_encode.DROP_ROWS", 2)
    site.server().bucket("staff").update_many({f"p:private-{n}": {"file": "private"} for n in range(40)})
    tablet = site.edge(buckets=["catalog", "staff"])
    assert len(tablet.bucket("staff").sql("select file from p")) == 40
    tablet.set_buckets(["catalog"])
    tablet.compact()
    assert files_with(site.folder / "till", b"private") == []
    tablet.bucket("catalog").gcounter("n").increment()
    tablet.close()
    assert site.edge(buckets=["catalog"]).bucket("catalog").get("n") == 1


@pytest.mark.parametrize("dated", [False, True])
def test_a_recount_replaces_a_count_from_the_future(dated: bool) -> None:
    with crdtsync.open(None) as node:
        stock = node.ledger("jam")
        stock.post("before", -1, at=time.time() + YEAR - 5)
        stock.count(50, at=time.time() + YEAR)
        stock.post("after", -2)
        assert stock.value == 48
        stock.count(70, at=time.time() if dated else None)
        stock.post("order", -5, at=time.time() + 1)
        assert stock.value == 65


def test_an_edge_node_does_not_take_its_own_clock_for_the_right_one(site: Site) -> None:
    stock = site.server().ledger("jam")
    stock.count(50, at=time.time() + YEAR)
    counted_at, till = stock.counted_at, site.edge()
    till.ledger("jam").count(70)
    assert (till.get("jam"), till.ledger("jam").counted_at > counted_at) == (70, True)


def advice(error: BatchTooLarge) -> int:
    found = re.search(r"Write about ([\d,]+) records at a time", error.hint)
    assert found is not None, error.hint
    return int(found[1].replace(",", ""))


@pytest.mark.parametrize("key", ["p", "p" * 200], ids=["short keys", "long keys"])
def test_the_advised_number_of_records_fits(key: str) -> None:
    records = [(f"{key}:{n}", {"a": n, "b": {"c": "x" * (n // 2)}, "d": 1}) for n in range(600)]

    async def advised(address: str) -> int:
        async with crdtsync.aio.connect(address) as client:
            with pytest.raises(BatchTooLarge) as caught:
                await client.update_many(iter(records))
        return advice(caught.value)

    with crdtsync.open(None, **SMALL) as node, crdtsync.serve(node) as server:
        with crdtsync.connect(server.address) as client:
            for data in (node, client):
                with pytest.raises(BatchTooLarge) as caught:
                    data.update_many(iter(records))
                step = advice(caught.value)
                for at in range(0, len(records), step):
                    data.update_many(records[at : at + step])
        assert asyncio.run(advised(server.address)) == step > 20


def test_a_second_process_sees_the_sync_state(site: Site) -> None:
    server, till = site.server(), site.edge()
    server.close()
    until(lambda: not till.online, what="the link is down")
    keys = [f"sale:{n:02}" for n in range(20)]

    async def through_asyncio(address: str) -> tuple[Any, ...]:
        async with crdtsync.aio.connect(address) as screen:
            done = (await screen.sync_now()).done
            return done, await screen.online(), await screen.pending(), await screen.unsent(), await till.aio.unsent()

    with crdtsync.serve(till, page_bytes=32) as served, crdtsync.connect(served.address) as screen:
        screen.increment_many(keys)
        assert (screen.online, screen.pending(), screen.pending("other")) == (False, 20, 0)
        assert screen.unsent() == till.unsent() == keys
        with pytest.raises(Offline):
            screen.sync_now(timeout=0.3)
        server, seen = site.server(), list[crdtsync.SyncProgress]()
        assert screen.sync_now(timeout=60, progress=seen.append) == seen[-1]
        assert (server.get(keys[-1]), screen.staleness() is None) == (1, False)
        assert asyncio.run(through_asyncio(served.address)) == (True, True, 0, [], [])
