"""Real nodes that restart again and again keep short tokens and few counter cells."""

from __future__ import annotations

from pathlib import Path

import pytest

import crdtsync
from crdtsync.clocks.tokens import open_token
from tests.system.integration.waiting import until

SECONDS = 60.0
SMALL = {"retire_after": 4, "cells_kept": 1, "segment_bytes": 8 << 20}


def opened(path: Path, *join: str) -> crdtsync.Node:
    return crdtsync.open(path, name=path.name, listen="127.0.0.1:0", join=list(join), **SMALL)


def count_in_short_runs(path: Path, runs: int) -> None:
    for _ in range(runs):
        with crdtsync.open(path, **SMALL) as node:
            node.gcounter("hits").increment()


def sizes(node: crdtsync.Node) -> tuple[int, int, int]:
    """Return the counter's value, its rows, and the entries of a token."""
    bucket = node.local.store.buckets.get("default")
    rows = [] if bucket is None else bucket.scan(b"hits\0")
    return node.gcounter("hits").value, len(rows), len(open_token(node.token())[1].get("default", ()))


@pytest.mark.long
def test_a_member_that_restarted_offline_is_folded_when_it_returns(tmp_path: Path) -> None:
    with opened(tmp_path / "hub") as hub:
        with opened(tmp_path / "job", hub.address) as job:
            job.gcounter("hits").increment()
            token = job.token()
        count_in_short_runs(tmp_path / "job", 7)
        with opened(tmp_path / "job", hub.address) as job:
            until(lambda: sizes(hub) == sizes(job) == (8, 1, 1), SECONDS)
            job.wait_for(token, timeout=0)
            assert hub.status()["counters"]["cells_folded"] == 7


def test_the_only_member_retires_although_its_runs_are_short(tmp_path: Path) -> None:
    with opened(tmp_path / "only") as node:
        node._net().found()
    count_in_short_runs(tmp_path / "only", 13)
    with crdtsync.open(tmp_path / "only", retire_after=0) as node:
        assert sizes(node) == (13, 2, 2)
