"""Pods with fresh names come and go without leave(), and the cluster's metadata returns to where it was."""

from __future__ import annotations

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from tests.system.integration import pod
from tests.system.integration.waiting import until

RETIRE_AFTER = 4
SETTINGS: dict[str, Any] = {
    "listen": "127.0.0.1:0", "retire_after": RETIRE_AFTER, "heartbeat_interval": 0.2, "collect_interval": 0.1,
}  # fmt: skip
ENTRY_CHARACTERS = 16  # of one actor in a token, at most


def metadata(node: crdtsync.Node) -> dict[str, Any]:
    status = node.status()
    return {
        "members": sorted(node.members()),
        "leases": status["edges"]["leased"],
        "tombstones": status["buckets"]["default"]["dead_rows"],
        "waiting": status["collection"].get("default", {}).get("rows_waiting", 0),
    }


@pytest.mark.long
def test_pods_leave_nothing_behind(tmp_path: Path) -> None:
    pods = 100
    with (
        crdtsync.open(tmp_path / "a", name="a", **SETTINGS) as a,
        crdtsync.open(tmp_path / "b", name="b", join=a.address, **SETTINGS) as b,
    ):

        def run_pod(number: int) -> None:
            killed = number % 3 == 0
            servers = f"{a.address},{b.address}" if number % 2 else b.address
            arguments = [str(tmp_path / str(number)), f"web-{number}", servers, "killed" if killed else "closed"]
            done = subprocess.run([sys.executable, pod.__file__, *arguments], capture_output=True, timeout=120)
            assert done.returncode == (-signal.SIGKILL if killed else 0), done.stderr.decode()

        for server in (a, b):
            server.gcounter("hits").increment()
        a.sync_now()
        before, token = metadata(a), len(a.token())

        with ThreadPoolExecutor(2) as pool:
            list(pool.map(run_pod, range(pods)))
        until(lambda: len(list(a.keys("session:"))) == pods, 60)
        for key in list(a.keys("session:")):
            a.delete(key)
        a.sync_now()

        # Fewer than `retire_after` ended actors, and the marker of the latest retirement, may stay.
        longest = token + RETIRE_AFTER * ENTRY_CHARACTERS
        for server in (a, b):
            until(lambda: metadata(server) == before and len(server.token()) <= longest, 120)  # noqa: B023
            assert (server.get("hits"), list(server.keys("session:"))) == (pods + 2, [])
            assert len(server.clock()) <= 2 + RETIRE_AFTER
        until(lambda: a.digest() == b.digest(), 60)
