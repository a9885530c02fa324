"""After a power cut at any moment, the store opens and has every durable write and no partial one."""

from __future__ import annotations

import os
import random
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lengths import first_few, long_cases

from .checker import Checker, cuts, moments
from .images import Machine
from .recording import Step, build, record, steps

WRITES = 300  # per recording
IMAGES_LONG = int(os.environ.get("POWER_IMAGES", long_cases(10_000)))
DURABILITIES = ("group", "each", "os")

pytestmark = pytest.mark.skipif(shutil.which(os.environ.get("CC", "cc")) is None, reason="no C compiler here")


@pytest.fixture(scope="session")
def recorder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(tmp_path_factory.mktemp("recorder"))


@pytest.fixture
def scratch(tmp_path: Path) -> Iterator[Path]:
    """A scratch directory, in memory if possible, because thousands of stores are written and discarded."""
    memory = Path("/dev/shm")
    place = memory / f"crdtsync-power-{os.getpid()}" if os.access(memory, os.W_OK) else tmp_path / "scratch"
    place.mkdir()
    yield place
    shutil.rmtree(place)


def record_run(recorder: Path, tmp_path: Path, durability: str, name: str = "0") -> list[Step]:
    """Run the worker once and return its recorded steps."""
    log = tmp_path / f"log-{name}"
    record(recorder, tmp_path / f"root-{name}", log, durability, str(WRITES), "10", timeout=120)
    return list(steps(log))


def check_cuts(recorded: list[Step], count: int, scratch: Path, seed: int) -> Checker:
    """Check `count` power cuts in one recording."""
    checker = Checker()
    for store, promise in cuts(recorded, moments(recorded, count, random.Random(seed)), scratch, seed):
        try:
            wrong = checker.check(store, promise)
        except Exception as error:
            wrong = [f"does not open: {error!r}"]
        assert not wrong, f"seed {seed}, {store.parent.name}: {wrong[:5]}"
        shutil.rmtree(store.parent)
    return checker


@pytest.mark.parametrize("durability", first_few(DURABILITIES))
def test_power_cuts_at_random_moments(recorder: Path, tmp_path: Path, scratch: Path, durability: str) -> None:
    recorded = record_run(recorder, tmp_path, durability)
    check_cuts(recorded, 40, scratch, 1)


@pytest.mark.long
def test_checker_detects_a_disk_that_ignores_syncs(recorder: Path, tmp_path: Path, scratch: Path, monkeypatch) -> None:
    """If syncs make nothing durable, the checker must report violations."""
    recorded = record_run(recorder, tmp_path, "each")
    monkeypatch.setattr(Machine, "_end", lambda *_: None)
    with pytest.raises(AssertionError, match=r"writes survived|does not open"):
        check_cuts(recorded, 40, scratch, 1)


@pytest.mark.long
@pytest.mark.timeout(0)
def test_thousands_of_power_cuts(recorder: Path, tmp_path: Path, scratch: Path, capsys) -> None:
    rounds = 30
    outcomes = Checker().outcomes
    for number in range(rounds):
        recorded = record_run(recorder, tmp_path, DURABILITIES[number % 3], str(number))
        outcomes += check_cuts(recorded, -(-IMAGES_LONG // rounds), scratch, number).outcomes
    assert outcomes.total() >= IMAGES_LONG
    with capsys.disabled():
        print(f"\n  {outcomes.total():,} power cuts: {dict(outcomes)}; 0 durable writes lost, 0 that do not open")
