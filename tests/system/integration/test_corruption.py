"""Flipped bits, lost sectors and truncated files in a real store are detected and repaired, never misread.

A store with every type in it, either shut down gracefully or killed, is copied and corrupted in one place. Two outcomes
are allowed:

- `crdtsync check` detects the corruption. The node either refuses to open (StoreDamaged), or opens and raises a typed
  error for whatever it cannot read.
- Only unused space was hit, such as a free page or the tail of a file. Everything then reads back as written.

In both cases the node converges with its peer, by itself or after an explicit `accept_damage`. The exception is the
loss of the pages needed to interpret the others, which is reported as unsalvageable.
"""

from __future__ import annotations

import random
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import CrdtsyncError, RowDamaged, StoreDamaged
from crdtsync.storage.integrity.check import check
from tests.lengths import long_cases
from tests.system.integration.waiting import until
from tests.system.integration.workload import KINDS, Model

ROOT = Path(__file__).parents[3]
WRITES = 2500
SECTOR = 512
SECONDS = 60.0


class Baseline:
    """A running peer, the directories of a stopped node, and a model of the data that both hold."""

    def __init__(self, peer: crdtsync.Node, stores: dict[str, Path]) -> None:
        self.peer, self.stores = peer, stores
        self.model = Model()
        self.model.advance_to(WRITES)


@pytest.fixture(scope="module")
def baseline(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Baseline]:
    base = tmp_path_factory.mktemp("corruption")
    with crdtsync.open(base / "peer", name="peer", listen="127.0.0.1:0", collect_interval=0.1) as peer:
        command = [
            sys.executable,
            "-m",
            "tests.system.integration.corruption_worker",
            str(base / "b"),
            peer.address,
            str(WRITES),
        ]
        with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:
            assert worker.stdout is not None
            peer.wait_for(worker.stdout.readline().strip(), timeout=SECONDS)
            worker.send_signal(signal.SIGKILL)
        shutil.copytree(base / "b", base / "killed")
        with crdtsync.open(base / "b", listen="127.0.0.1:0", join=[peer.address]) as node:
            agree(node, peer)
        yield Baseline(peer, {"killed": base / "killed", "stopped": base / "b"})


def agree(node: crdtsync.Node, peer: crdtsync.Node) -> None:
    def equal() -> bool:
        try:
            return bool(node.clock() == peer.clock() and node.digest() == peer.digest())
        except RowDamaged:  # until the peer has sent a good copy of the row
            return False

    until(equal, SECONDS)


def flip(content: bytearray, at: int, rng: random.Random) -> bytearray:
    content[at] ^= 1 << rng.randrange(8)
    return content


def zero(content: bytearray, at: int, rng: random.Random) -> bytearray:
    at -= at % SECTOR
    content[at : at + SECTOR] = bytes(len(content[at : at + SECTOR]))
    return content


def garble(content: bytearray, at: int, rng: random.Random) -> bytearray:
    at -= at % SECTOR
    content[at : at + SECTOR] = rng.randbytes(len(content[at : at + SECTOR]))
    return content


def cut(content: bytearray, at: int, rng: random.Random) -> bytearray:
    return content[:at]


CORRUPTIONS = {"flip": flip, "zero": zero, "garble": garble, "cut": cut}


def corrupt(store: Path, rng: random.Random) -> str:
    """Corrupt the used part of one file of a store, and return a description of the damage.

    This skips the marker file, without which the store cannot be opened (tests/storage/test_directory.py), LMDB's lock
    file, which holds no data, and the side files, which are treated as empty when corrupt.
    """
    files = sorted(path for path in store.rglob("*") if path.is_file() and path.stat().st_size)
    path = rng.choice([path for path in files if path.name not in ("CRDTSYNC", "lock.mdb", "features", "writers")])
    content = bytearray(path.read_bytes())
    used = len(content.rstrip(b"\0")) or 1
    name = rng.choice(sorted(CORRUPTIONS))
    at = rng.randrange(used)
    path.write_bytes(CORRUPTIONS[name](content, at, rng))
    return f"{name} {path.relative_to(store)} at {at} of {used}"


def count_unreadable(node: crdtsync.Node, model: Model) -> int:
    """Assert that every readable object matches the model, and return the number of unreadable ones."""
    unreadable = 0
    for kind in KINDS:
        for number in range(23):
            key = f"{kind}:{number}"
            try:
                seen: Any = model.seen(node, kind, key)
            except CrdtsyncError:
                unreadable += 1
                continue
            assert seen == model.wanted(kind, key), key
    return unreadable


def outcome(baseline: Baseline, store: Path) -> str:
    found = not check(store).ok
    alone: dict[str, Any] = {"checkpoint_interval": 3600.0, "verify_on_open": "always"}
    try:
        with crdtsync.open(store, **alone) as node:
            unreadable = count_unreadable(node, baseline.model)
            assert found or not unreadable, "check missed an unreadable row"
            result = "opened, rows unreadable" if unreadable else "opened, detected" if found else "harmless"
        accept = False
    except StoreDamaged:
        assert found, "check missed corruption that prevents opening"
        result, accept = "refused", True
    try:
        with crdtsync.open(store, listen="127.0.0.1:0", join=[baseline.peer.address], accept_damage=accept) as node:
            agree(node, baseline.peer)
            until(lambda: not count_unreadable(node, baseline.model), SECONDS)  # reads may trigger more repairs
    except StoreDamaged as error:
        assert accept and "beyond what can be salvaged" in error.message
        return "unsalvageable"
    return result


@pytest.mark.long
@pytest.mark.timeout(0)
@pytest.mark.parametrize("state", ["killed", "stopped"])
def test_corrupt_files_are_detected_and_repaired(
    baseline: Baseline, state: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    outcomes: Counter[str] = Counter()
    for number in range(500):
        if number >= long_cases(500, at_least=10) and outcomes["refused"] + outcomes["unsalvageable"]:
            break  # a short run goes on until it has met one of these, which are rare
        rng = random.Random(100_000_000 + number)
        store = tmp_path / "store"
        shutil.copytree(baseline.stores[state], store)
        damage = corrupt(store, rng)
        try:
            outcomes[outcome(baseline, store)] += 1
        except BaseException as error:
            error.add_note(f"number {number}: {damage}")
            raise
        shutil.rmtree(store)
    with capsys.disabled():
        counts = ", ".join(f"{n} {what}" for what, n in sorted(outcomes.items()))
        print(f"\n{state}: {outcomes.total()} stores corrupted: {counts}")
    assert outcomes["refused"] + outcomes["unsalvageable"], "no corruption was severe enough to prevent opening"
