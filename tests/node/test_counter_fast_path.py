"""The fast path for repeated counter increments, with threads, batches, watchers, forks, closes and kills."""

from __future__ import annotations

import os
import struct
import subprocess
import sys
import threading
import time
from itertools import pairwise
from mmap import mmap
from pathlib import Path

import pytest

import crdtsync
from crdtsync.errors import Closed, CounterOverflow, Forked
from tests.lengths import first_few
from tests.platforms.marks import needs

pytestmark = pytest.mark.slow

CHILD = """
import sys, mmap
import crdtsync
node = crdtsync.open(sys.argv[1], journal_mapped=sys.argv[3] == "mapped")
file = open(sys.argv[2], "r+b")
progress = mmap.mmap(file.fileno(), 8)
view = memoryview(progress).cast("Q")
counter, other = node.pncounter("hot"), node.pncounter("other")
for number in range(1, 1 << 40):
    counter.increment()
    view[0] = number
    if not number % 5000:
        other.increment()
    if number == 20_000:
        print("going", flush=True)
"""


@pytest.mark.parametrize("journal", first_few(["mapped", "plain"]))
def test_a_returned_increment_survives_a_kill(journal: str, tmp_path: Path) -> None:
    for turn in range(3):
        progress = tmp_path / f"progress-{turn}"
        progress.write_bytes(bytes(8))
        args = [sys.executable, "-c", CHILD, str(tmp_path / f"d-{turn}"), str(progress), journal]
        with subprocess.Popen(args, stdout=subprocess.PIPE, text=True) as child:
            assert child.stdout is not None and child.stdout.readline() == "going\n"
            time.sleep(0.05 * turn)
            child.kill()
        with progress.open("r+b") as file, mmap(file.fileno(), 8) as view:
            (returned,) = struct.unpack("Q", view[:])
        with crdtsync.open(tmp_path / f"d-{turn}") as node:
            assert node.pncounter("hot").value in (returned, returned + 1)
            # Writes made before the last increment of "hot" survive too.
            assert node.pncounter("other").value in (returned // 5000, returned // 5000 - 1, (returned + 1) // 5000)


def test_threads_share_a_counter(tmp_path: Path) -> None:
    turns = 20_000
    with crdtsync.open(tmp_path / "d") as node:

        def work(handle: crdtsync.PNCounter) -> None:
            for _ in range(turns):
                handle.increment(3)
                handle.decrement()

        threads = [threading.Thread(target=work, args=(node.pncounter("c"),)) for _ in range(4)]
        seen = []
        for thread in threads:
            thread.start()
        while any(thread.is_alive() for thread in threads):
            seen.append(node.pncounter("c").value)
        assert node.pncounter("c").value == 8 * turns
        assert sum(node.clock().values()) == 8 * turns
        # Successive reads never decrease, except for at most one decrement per thread.
        assert all(later >= earlier - 4 for earlier, later in pairwise(seen))
        digest = node.digest()
    with crdtsync.open(tmp_path / "d") as node:
        assert node.pncounter("c").value == 8 * turns and node.digest() == digest


def test_a_batch_does_not_use_the_fast_path() -> None:
    with crdtsync.open(None) as node:
        counter = node.gcounter("c")
        for _ in range(5):
            counter.increment()
        with pytest.raises(RuntimeError, match="taken back"), node.batch():
            counter.increment(100)
            raise RuntimeError("taken back")
        with node.batch():
            counter.increment(10)
            assert counter.value == 5
        counter.increment()
        assert counter.value == 16


def test_the_fast_path_detects_overflow() -> None:
    with crdtsync.open(None) as node:
        counter = node.pncounter("c")
        for _ in range(4):
            counter.increment()
        counter.increment(2**63 - 6)
        counter.increment()
        for _ in range(2):
            with pytest.raises(CounterOverflow):
                counter.increment()
        counter.decrement()
        assert counter.value == 2**63 - 2
        assert node.status()["counters"]["counter_overflow"] == 2


def test_a_watcher_sees_the_last_increment_promptly() -> None:
    with crdtsync.open(None) as node:
        counter = node.pncounter("c")
        with node.watch() as watcher:
            for _ in range(1000):
                counter.increment()
            deadline = time.monotonic() + 10
            for change in watcher:
                assert time.monotonic() < deadline
                if change.value == 1000:
                    break


@pytest.mark.parametrize("durability", ["group", "each", "os"])
def test_every_durability_mode_keeps_the_increments(durability: str, tmp_path: Path) -> None:
    node = crdtsync.open(tmp_path / "d", durability=durability)
    counter = node.pncounter("c")
    for _ in range(300):
        counter.increment()
    if durability == "each":
        assert node.status()["storage"]["unsynced_bytes"] == 0
    node.close()
    with pytest.raises(Closed):
        counter.increment()
    with crdtsync.open(tmp_path / "d") as again:
        assert again.pncounter("c").value == 300


@needs("fork")
def test_a_forked_child_cannot_increment(tmp_path: Path) -> None:
    with crdtsync.open(tmp_path / "d") as node:
        counter = node.pncounter("c")
        for _ in range(100):
            counter.increment()
        reader, writer = os.pipe()
        child = os.fork()
        if child == 0:
            try:
                for _ in range(100):
                    counter.increment()
                outcome = b"stepped"
            except Forked:
                outcome = b"forked"
            except BaseException as error:
                outcome = repr(error).encode()
            os.write(writer, outcome)
            os._exit(0)
        os.waitpid(child, 0)
        assert os.read(reader, 100) == b"forked"
        os.close(reader)
        os.close(writer)
        counter.increment()
        assert counter.value == 101
    with crdtsync.open(tmp_path / "d") as again:
        assert again.pncounter("c").value == 101


def test_counters_of_two_buckets_do_not_mix() -> None:
    with crdtsync.open(None) as node:
        one, two = node.bucket("one").pncounter("c"), node.bucket("two").pncounter("c")
        for turn in range(50):
            for _ in range(turn % 4 + 1):
                one.increment()
            two.increment(2)
            two.increment(2)
        assert one.value == sum(turn % 4 + 1 for turn in range(50)) and two.value == 200
