"""`kill -9` at random moments under load: every acknowledged write survives exactly once, and peers converge."""

from __future__ import annotations

import pickle
import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import crdtsync
from tests.lengths import long_cases
from tests.system.integration.kill_worker import (
    CHECKING,
    DONE,
    OPENING,
    PHASE,
    RETURNED,
    SHARED,
    SPENT,
    STARTING,
    WRITING,
    WRONG,
    shared_with,
)
from tests.system.integration.waiting import until
from tests.system.integration.workload import Model

ROOT = Path(__file__).parents[3]
NAMES = {STARTING: "starting", OPENING: "recovery", CHECKING: "checking", WRITING: "writing", WRONG: "wrong"}


class Victim:
    """A worker process and the file that it shares with the test."""

    def __init__(self, directory: Path, join: str) -> None:
        self.arguments = [str(directory / "store"), str(directory / "shared"), join]
        (directory / "shared").write_bytes(bytes(SHARED))
        self.shared = shared_with(directory / "shared")
        self.output = directory / "output"

    def start(self) -> None:
        self.shared[PHASE] = STARTING
        command = [sys.executable, "-m", "tests.system.integration.kill_worker", *self.arguments]
        with self.output.open("ab") as output:
            self.process = subprocess.Popen(command, cwd=ROOT, stdout=output, stderr=output)

    def phase(self) -> int:
        return self.shared[PHASE]

    def reach(self, phase: int) -> None:
        def reached() -> bool:
            assert self.process.poll() is None, self.output.read_text()
            return phase <= self.phase() < WRONG

        try:
            until(reached, 60)
        except BaseException:  # the worker would write forever, and fail a later test with a ResourceWarning
            self.process.kill()
            self.process.wait()
            raise

    def kill(self) -> int:
        """Kill the process and return the phase that it was in."""
        self.process.send_signal(signal.SIGKILL)
        self.process.wait(10)
        phase = self.phase()
        assert phase != WRONG, self.output.read_text()
        return phase


@pytest.fixture
def survivor(tmp_path: Path) -> Iterator[crdtsync.Node]:
    with crdtsync.open(tmp_path / "survivor", listen="127.0.0.1:0") as node:
        yield node


@contextmanager
def writing(node: crdtsync.Node) -> Iterator[None]:
    """Write to a peer in the background, so that kills also interrupt merges."""
    stop = threading.Event()

    def write() -> None:
        number = 0
        while not stop.wait(0.002):
            number += 1
            with node.batch():
                node.gcounter("peer:count").increment()
                node.orset(f"peer:set:{number % 7}").add(number % 100)
                node.orset(f"peer:set:{number % 7}").discard((number + 50) % 100)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        stop.set()
        writer.join()


@pytest.mark.long
@pytest.mark.timeout(0)
@pytest.mark.parametrize(("seed", "kills"), [(20131, 5), (1, long_cases(500)), (2, long_cases(500))])
def test_no_acknowledged_write_is_lost(
    seed: int, kills: int, tmp_path: Path, survivor: crdtsync.Node, capsys: pytest.CaptureFixture[str]
) -> None:
    rng = random.Random(seed)
    victim = Victim(tmp_path, survivor.address)
    killed: Counter[str] = Counter()
    with writing(survivor):
        for number in range(kills - 1):
            victim.start()
            if number and rng.random() < 0.3:  # during recovery or verification
                victim.reach(OPENING)
                time.sleep(rng.random() * 0.08)  # randomizes the moment of the kill
            else:
                victim.reach(WRITING)
                time.sleep(rng.random() * 0.4)
            killed[NAMES[victim.kill()]] += 1

        victim.start()  # one last recovery, verification and kill
        victim.reach(WRITING)
        killed[NAMES[victim.kill()]] += 1
    returned, done, spent = victim.shared[RETURNED], victim.shared[DONE], victim.shared[SPENT] / 1e9
    with capsys.disabled():
        print(f"\n  {sum(killed.values())} kills {dict(killed)}: {returned:,} acked writes, {done:,} row changes, "
              f"{done / max(spent, 0.001):,.0f} a second, 0 lost")  # fmt: skip

    model = pickle.loads((tmp_path / "shared.model").read_bytes())
    with crdtsync.open(tmp_path / "store", listen="127.0.0.1:0", join=[survivor.address]) as node:
        assert check(model, node, returned) == []
        until(lambda: node.clock() == survivor.clock() and node.digest() == survivor.digest(), 60)
        assert check(model, survivor, returned) == []


def check(model: Model, node: crdtsync.Node, returned: int) -> list[str]:
    """Return the differences from the model after `returned` writes, allowing for one more write in flight."""
    model.advance_to(returned)
    wrong = model.differences(node)
    if wrong:
        model.advance_to(returned + 1)
        wrong = model.differences(node)
    return wrong
