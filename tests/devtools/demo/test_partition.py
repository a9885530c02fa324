"""`crdtsync demo store`: a complete run, and the failures that its checks must notice."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from crdtsync.cli.main import main
from crdtsync.devtools.demo import partition
from crdtsync.devtools.demo.network import ProxyNetwork
from tests.test_docs import ROOT, fenced


def test_it_prints_what_the_guide_shows_and_leaves_no_files(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "crdtsync", "demo", "store"]
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    environment.pop("GRPC_VERBOSITY", None)  # importing the transport has set it in this process
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    (shown,) = fenced((ROOT / "docs/guide/demo.md").read_text(), "text")
    assert shown in done.stdout
    assert not list(tmp_path.iterdir())


@pytest.mark.long
def test_it_fails_if_the_partition_does_not_hold(monkeypatch, capsys) -> None:
    monkeypatch.setattr(ProxyNetwork, "cut", lambda self, name: None)
    monkeypatch.setattr(partition, "PARTITION_SECONDS", 3.0)
    assert partition.run() == 1
    output = capsys.readouterr().out
    assert "  expected    96  Steel kettle" in output and "FAILED" in output


@pytest.mark.long
def test_it_fails_if_the_nodes_do_not_converge(monkeypatch, capsys) -> None:
    monkeypatch.setattr(ProxyNetwork, "heal", lambda *_: monkeypatch.setattr(partition, "REPLICATION_TIMEOUT", 0.2))
    assert partition.run() == 1
    output = capsys.readouterr().out
    assert "have not reached all nodes" in output and "FAILED" in output


def test_the_options_of_the_flights_are_refused(capsys) -> None:
    assert main(["demo", "--rows", "5", "store"]) == 2
    assert "crdtsync demo store --help" in capsys.readouterr().err
