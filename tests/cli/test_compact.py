"""`crdtsync compact` on running, embedded and stopped nodes, and the reports that lead to it."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

import crdtsync
from crdtsync.cli.status_report import lines
from crdtsync.config import MIB, Config
from crdtsync.doctor.cluster import check_status
from tests.cli.running import Process, call


@pytest.mark.long
def test_a_running_node_by_directory_or_address(served: Process, directory: Path) -> None:
    table = directory / "table.mdb"
    for target in ([str(directory)], ["--node", str(directory)], ["--node", served.addresses["admin"]]):
        inode = table.stat().st_ino
        done = call("compact", *target, "-o", "json")
        assert done.code == 0 and table.stat().st_ino != inode
        assert set(json.loads(done.out)) == {"before_bytes", "after_bytes", "seconds"}
    status = json.loads(call("status", "--node", str(directory), "-o", "json").out)
    assert status["counters"]["compactions"] == 3


def test_an_embedded_node_and_its_directory(tmp_path: Path) -> None:
    with crdtsync.open(tmp_path) as node:
        for number in range(200):
            node.lwwregister(f"r{number}").set("x" * 3000)
        before = asyncio.run(node.aio.compact()).after_bytes
        for number in range(200):
            node.lwwregister(f"r{number}").set("x")
        refused = call("compact", str(tmp_path))
        assert refused.code != 0 and "node.compact()" in refused.err
    done = call("compact", str(tmp_path))
    assert done.code == 0 and done.out.startswith("Compacted the row table from ")
    assert (tmp_path / "table.mdb").stat().st_size < before / 3
    with crdtsync.open(tmp_path) as node:
        assert node.lwwregister("r199").value == "x"


def test_no_store_is_created(tmp_path: Path) -> None:
    assert "no crdtsync store" in call("compact", str(tmp_path)).err and not list(tmp_path.iterdir())
    assert call("compact", str(tmp_path / "missing")).code == call("compact").code == 2


def test_status_and_doctor_show_free_space() -> None:
    with crdtsync.open(None) as node:
        assert node.compact() == (0, 0, 0)
        status = node.status()
    status["storage"] |= {"table_bytes": 1000 * MIB, "table_free_bytes": 900 * MIB}
    assert any("1,000.0 MiB (900.0 MiB free)" in line for line in lines(status))
    (finding,) = [each for each in check_status(status, Config(), local=True) if each.level != "ok"]
    assert "900 MiB" in finding.message and "crdtsync compact" in finding.fix
    status["storage"]["table_free_bytes"] = 0
    assert all(each.level == "ok" for each in check_status(status, Config(), local=True))
