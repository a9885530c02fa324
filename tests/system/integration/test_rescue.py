"""The counter increments in a rescue file are applied once, however often and wherever the file is replayed."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import MembershipMisuse
from tests.node.held_rescues import hold_rescue_files
from tests.node.test_rescue import collect_all, put_counters
from tests.system.integration.waiting import until

SECONDS = 60.0


@pytest.fixture(autouse=True)
def held(monkeypatch: pytest.MonkeyPatch) -> None:
    hold_rescue_files(monkeypatch)


def opened(path: Path, *join: str, **settings: Any) -> crdtsync.Node:
    return crdtsync.open(path, listen="127.0.0.1:0", join=list(join), collect_interval=0.05, **settings)


def agree(*nodes: crdtsync.Node) -> None:
    until(lambda: all(n.clock() == nodes[0].clock() and n.digest() == nodes[0].digest() for n in nodes), SECONDS)


def with_rescue(tmp_path: Path, a: crdtsync.Node) -> Path:
    """Return the directory of node b, which was evicted with 30 unreplicated increments and did a full resync."""
    with opened(tmp_path / "b", a.address, name="b") as b:
        b.pncounter("c").increment(7)
        agree(a, b)
    with crdtsync.open(tmp_path / "b") as b:  # offline
        b.pncounter("c").increment(30)
    a.evict("b", force=True)
    with opened(tmp_path / "b", a.address) as b:
        until(lambda: b.status()["state"] == "member" and bool(b.rescue.show()), SECONDS)
        agree(a, b)
        assert a.pncounter("c").value == 7
    return tmp_path / "b"


def test_replay_applies_once_and_a_second_replay_is_rejected(tmp_path: Path) -> None:
    with opened(tmp_path / "a", name="a") as a:
        place = with_rescue(tmp_path, a)
        with opened(place, a.address) as b:
            (name,) = b.rescue.names()
            assert b.rescue.replay(name) == {"applied": 1, "skipped": 0}
            with pytest.raises(MembershipMisuse):
                b.rescue.replay(name)
            agree(a, b)
            assert a.pncounter("c").value == 37


def test_a_copy_of_a_replayed_file_changes_nothing_on_another_node(tmp_path: Path) -> None:
    with opened(tmp_path / "a", name="a") as a, opened(with_rescue(tmp_path, a), a.address) as b:
        (name,) = b.rescue.names()
        kept = (tmp_path / "b/journal" / name).read_bytes()
        b.rescue.replay(name)
        agree(a, b)
        collect_all(a)
        (tmp_path / "a/journal" / name).write_bytes(kept)
        assert a.rescue.replay(name) == {"applied": 0, "skipped": 1}
        assert a.pncounter("c").value == 37


@pytest.mark.long
def test_file_left_behind_by_a_replay_is_not_applied_again(tmp_path: Path) -> None:
    """Restoring the file from a copy simulates a crash between a replay's last write and the file's removal."""
    with opened(tmp_path / "a", name="a") as a:
        place = with_rescue(tmp_path, a)
        with opened(place, a.address) as b:
            (name,) = b.rescue.names()
            (file,) = place.rglob(name)
            kept = file.read_bytes()
            b.rescue.replay(name)
            file.write_bytes(kept)
            assert b.rescue.replay(name) == {"applied": 0, "skipped": 1}
            file.write_bytes(kept)
        with opened(place, a.address) as b:
            assert b.rescue.names() == [], "the replay marker must survive a restart"
            agree(a, b)
            assert a.pncounter("c").value == 37


KILLED = """
import os, signal, sys
import crdtsync
from tests.node.test_rescue import collect_all

with crdtsync.open(sys.argv[1], collect_interval=0.01) as node:
    replay_part, done = node.rescue._replay_part, []

    def slow(*arguments):
        if len(done) == 2:
            os.kill(os.getpid(), signal.SIGKILL)
        replay_part(*arguments)
        done.append(1)
        collect_all(node)

    node.rescue._replay_part = slow
    node.rescue.replay(node.rescue.names()[0])
"""


@pytest.mark.long
def test_replay_killed_midway_resumes_without_double_counting(tmp_path: Path) -> None:
    with crdtsync.open(tmp_path) as node:
        put_counters(node, "a", "b", "c")
    killed = subprocess.run([sys.executable, "-c", KILLED, tmp_path], timeout=SECONDS, check=False)
    assert killed.returncode == -signal.SIGKILL
    with crdtsync.open(tmp_path) as node:
        (name,) = node.rescue.names()
        before = [node.pncounter(name).value for name in "abc"]
        assert sum(before) == 2
        node.rescue.replay(name)
        assert [node.pncounter(name).value for name in "abc"] == [1, 1, 1]
