"""A peer that is briefly away causes no warning; a lasting failure causes one."""

from __future__ import annotations

import itertools
import logging
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import pytest

import crdtsync
from crdtsync.config import Config
from crdtsync.transport import outages
from crdtsync.transport.outages import WARN_AFTER_ATTEMPTS, Outages
from tests.system.integration.waiting import until

ADDRESS = "127.0.0.1:1"


def test_resolving_a_name_ends_only_an_outage_that_dns_caused() -> None:
    found = Outages(Config())
    found.failed("late:7400", "UNAVAILABLE: DNS resolution failed: Name or service not known", False)
    found.failed("down:7400", "UNAVAILABLE: Connection refused", False)
    for name in ("late:7400", "down:7400", "other:7400"):
        found.resolved(name)
    assert list(found.status()) == ["down:7400"]


class Peer:
    """An address that fails at given times."""

    def __init__(self, caplog: pytest.LogCaptureFixture) -> None:
        self.now, self.caplog = 0.0, caplog
        self.outages = Outages(Config(), lambda: self.now)

    def fail(self, times: Iterable[float], reasons: str = "x", misconfigured: bool = False) -> list[float]:
        """The times at which a warning was logged."""
        warned = []
        for self.now, reason in zip(times, itertools.cycle(reasons), strict=False):
            self.caplog.clear()
            self.outages.failed(ADDRESS, reason, misconfigured)
            warned += [self.now for record in self.caplog.records if record.levelno >= logging.WARNING]
        return warned


@pytest.fixture
def peer(caplog: pytest.LogCaptureFixture) -> Peer:
    return Peer(caplog)


def test_a_brief_outage_is_only_in_the_status(peer: Peer) -> None:
    assert peer.fail(step / 10 for step in range(100)) == []
    assert peer.outages.status()[ADDRESS]["times"] == 100


@pytest.mark.parametrize("reasons", ["x", "xy"], ids=["one reason", "alternating reasons"])
def test_a_lasting_outage_gets_one_warning(peer: Peer, reasons: str) -> None:
    assert peer.fail(range(100), reasons) == [15]
    peer.outages.reached(ADDRESS)
    assert peer.outages.status() == {}
    assert peer.fail(range(100, 200), reasons) == [115]


def test_separate_outages_do_not_add_up(peer: Peer) -> None:
    """Between them the peer has dialled us, which the transport cannot attribute to an address."""
    assert peer.fail([*range(10), *range(100, 110)]) == []
    assert peer.fail(range(200, 300)) == [215]


def test_a_misconfiguration_is_not_waited_out(peer: Peer) -> None:
    assert peer.fail(range(10), misconfigured=True) == [WARN_AFTER_ATTEMPTS]


def test_a_node_warns_of_a_peer_that_stays_away(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(outages, "OUTAGE_SECONDS", 0.1)
    with crdtsync.open(None, listen="127.0.0.1:0", reconnect_max=0.05) as node:
        with crdtsync.open(None, listen="127.0.0.1:0", join=[node.address]) as other:
            address = other.address
        until(lambda: f"Cannot connect to {address}" in caplog.text, 20)


@pytest.mark.long
def test_the_stores_example_is_silent_when_run_again(tmp_path: Path) -> None:
    page = (Path(__file__).parents[2] / "docs/guide/store.md").read_text()
    code = re.findall(r"^```python\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)[0]
    for _ in range(2):
        done = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, timeout=60)
        assert (done.returncode, done.stderr) == (0, "")
