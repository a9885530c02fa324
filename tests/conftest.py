"""Setup for all tests: blocks outside connections, and configures Hypothesis and the garbage collector."""

from __future__ import annotations

import gc
import logging
import os
import signal
from collections.abc import Generator, Iterator
from contextlib import nullcontext
from pathlib import Path
from unittest import mock

import hypothesis
import pytest
from hypothesis.internal.conjecture import providers

import crdtsync
from crdtsync.storage.wal import mmap_disk
from tests.broken_rules import BrokenRules
from tests.dialer import FakeDialer
from tests.lengths import cases

pytest.register_assert_rewrite("crdtsync.testing.connectors")

# No time limits in Hypothesis, because test machines are often under other load.
hypothesis.settings.register_profile(
    "crdtsync", deadline=None, max_examples=cases(100), suppress_health_check=[hypothesis.HealthCheck.too_slow]
)
hypothesis.settings.load_profile("crdtsync")

# Hypothesis draws constants from the source of every imported module, and each process would parse a thousand for that.
# It has no setting to choose them.  These packages hold the encodings and limits that the property tests aim at.
PACKAGES_WITH_CONSTANTS = ("datatypes", "handles", "kernels", "rows", "transport", "hub/kit", "hub/store")
FOLDERS_WITH_CONSTANTS = tuple(f"{crdtsync.__path__[0]}/{name}/" for name in PACKAGES_WITH_CONSTANTS)
providers.is_local_module_file = lambda path: path.startswith(FOLDERS_WITH_CONSTANTS)

GC_THRESHOLD = 20_000  # allocations between two collections.  Python's default makes the tests slower
FOLDERS_WITH_WRITTEN_SEGMENTS = [Path(__file__).with_name(name) for name in ("storage", "system")]
BENCHMARKS = Path(__file__).parent / "devtools" / "bench"

# gRPC's fork handlers crash about one forked child in three with a segfault if other threads are in a call.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")


@pytest.fixture(scope="session", autouse=True)
def fake_dialer() -> Iterator[FakeDialer]:
    """Stands in for the network beyond this machine, for all tests and their fixtures."""
    dialer = FakeDialer()
    with pytest.MonkeyPatch.context() as patch:
        dialer.install(patch)
        yield dialer


@pytest.fixture(autouse=True)
def no_outside_dials(fake_dialer: FakeDialer) -> Iterator[None]:
    """Fails the test even if the product has handled the dialer's refusal as an ordinary connection error."""
    yield
    refused = fake_dialer.take_refused()
    assert not refused, f"The test tried to reach hosts outside this machine: {refused}"


@pytest.fixture(scope="session", autouse=True)
def broken_rules() -> Iterator[BrokenRules]:
    """Has the hubs of this process and of its children check their commits."""
    with BrokenRules() as rules:
        yield rules
        assert not (broken := rules.take()), broken  # as a fixture of the last test has ended


@pytest.fixture(autouse=True)
def no_broken_rules(request: pytest.FixtureRequest, broken_rules: BrokenRules) -> Iterator[None]:
    """Fails the test if a hub has stored a row that breaks a rule.  The benchmarks' hubs run unchecked."""
    with broken_rules.unchecked() if request.path.is_relative_to(BENCHMARKS) else nullcontext():
        yield
    assert not (broken := broken_rules.take()), broken


@pytest.fixture(autouse=True)
def root_logger() -> Iterator[logging.Logger]:
    """Undoes what a command that runs in the test's process does to the log, so that later tests do not see it."""
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield root
    root.handlers = handlers
    root.setLevel(level)


@pytest.fixture(autouse=True)
def unwritten_segments(request: pytest.FixtureRequest) -> Iterator[None]:
    """Spares each store in the test's process the 16 MiB of zeros that only make its later syncs faster.

    The tests of storage and of whole systems write them, and so does every other process.
    """
    if any(map(request.path.is_relative_to, FOLDERS_WITH_WRITTEN_SEGMENTS)):
        yield
        return
    with mock.patch.object(mmap_disk, "write_zeros", os.ftruncate):
        yield


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exclude the collected tests and their modules, which live until exit, from garbage collection."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(GC_THRESHOLD)
        gc.enable()


def pytest_configure(config: pytest.Config) -> None:
    # A shell starts background jobs with SIGINT ignored, and the subprocesses that tests interrupt would inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
