"""The first commands of the guide run as written: one node, its backup, and a cluster of three."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from crdtsync.devtools.ports import free_address
from tests.cli.running import PATIENCE, READY, Done, Process, environment

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]


def blocks(page: str, language: str) -> list[str]:
    text = (ROOT / "docs/guide" / page).read_text()
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def on_free_ports(commands: str) -> str:
    """Return the commands with each port replaced by a free one."""
    for address in sorted(set(re.findall(r"127\.0\.0\.1:74\d\d", commands))):
        commands = commands.replace(address, free_address())
    return commands


@contextlib.contextmanager
def started(commands: list[str]) -> Iterator[None]:
    """Run each `crdtsync start` command until the block ends, and check that the nodes stop gracefully."""
    running: list[Process] = []
    try:
        for start in commands:
            words = shlex.split(start)
            assert words[:2] == ["crdtsync", "start"]
            running.append(Process(*words[2:]))
            running[-1].wait_for(READY)
        yield
        assert [node.end() for node in running] == [0] * len(commands)
    finally:
        for node in running:
            node.process.kill()
            node.wait()


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], Done]:
    """Return a function that runs a script in the test's directory, with `crdtsync` on the PATH."""
    monkeypatch.chdir(tmp_path)
    commands = tmp_path / "bin"
    commands.mkdir()
    (commands / "crdtsync").write_text(f'#!/bin/sh\nexec "{sys.executable}" -m crdtsync "$@"\n')
    (commands / "crdtsync").chmod(0o755)
    variables = environment(PATH=f"{commands}:{os.environ['PATH']}", PYTHONPATH=str(ROOT))

    def run(script: str) -> Done:
        done = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, timeout=PATIENCE, env=variables)
        return Done(done.returncode, done.stdout, done.stderr)

    return run


def test_the_cluster_of_three(shell: Callable[[str], Done]) -> None:
    *starts, last = on_free_ports(blocks("cluster.md", "sh")[0]).splitlines()
    (output,) = blocks("cluster.md", "text")
    assert len(starts) == 3
    with started(starts):
        assert shell(last) == (0, output, "")


def test_the_first_node_and_its_backup(shell: Callable[[str], Done]) -> None:
    start, commands = blocks("store.md", "sh")
    (output,) = blocks("store.md", "text")
    with started([f"{start} --listen 127.0.0.1:0 --serve 127.0.0.1:0"]):
        assert shell(commands) == (0, output, "")
        backup = shell(blocks("backup.md", "sh")[0])
        assert backup.code == 0, backup.err
