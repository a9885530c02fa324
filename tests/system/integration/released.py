"""Runs a node of an earlier release, taken from this repository's git history, in a subprocess."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

RELEASES = {
    "0.1.0": "5e1624e", "0.2.0": "25300da8", "0.3.0": "05d7b637", "0.4.0": "8e82e4b8", "0.5.0": "178cee52",
    "0.6.0": "0d1b14d5", "0.7.0": "4f67b9210",
}  # fmt: skip
PEER_RELEASES = ["0.7.0"]  # those that replicate with this version
ROOT = Path(__file__).parents[3]
# Evaluates one expression per line and replies with one line of JSON.
WORKER = """
import json, sys
import crdtsync
names = {"crdtsync": crdtsync}
for line in sys.stdin:
    try:
        answer = {"value": eval(line, names)}
    except crdtsync.errors.CrdtsyncError as error:
        answer = {"error": f"{type(error).__name__}: {error}"}
    print(json.dumps(answer, default=repr), flush=True)
"""


class ReleasedError(Exception):
    """An error raised by the released version, as its class name and message."""


def observing_old_nodes() -> AbstractContextManager[object]:
    """Let this process's clients call a node that they would refuse, so that a test can see how far it has come."""
    return mock.patch("crdtsync.client.core.retry.OLDEST_PEER", "0.1.0")


def unpack_release(target: Path, release: str) -> Path:
    """Extract the released package into `target`. Skip the test if the git history is not available."""
    commit = RELEASES[release]
    try:
        subprocess.run(["git", "cat-file", "-e", f"{commit}^{{commit}}"], cwd=ROOT, capture_output=True, check=True)
    except (FileNotFoundError, subprocess.CalledProcessError):
        pytest.skip(f"commit {commit} is not in the git history of this source tree")
    archive = subprocess.run(["git", "archive", commit, "crdtsync"], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-x", "-C", str(target)], input=archive.stdout, check=True)
    return target


class Released:
    """An interpreter that has imported the released package, with the pure kernels."""

    def __init__(self, source: Path) -> None:
        environment = os.environ | {"PYTHONPATH": str(source), "CRDTSYNC_KERNELS": "pure"}
        self._process = subprocess.Popen(
            [sys.executable, "-c", WORKER], cwd=source, env=environment, text=True,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE,
        )  # fmt: skip

    def __call__(self, expression: str) -> Any:
        """Evaluate an expression and return its value after a JSON round trip. Raise ReleasedError if it fails."""
        assert self._process.stdin is not None and self._process.stdout is not None
        print(expression, file=self._process.stdin, flush=True)
        answer = json.loads(self._process.stdout.readline())
        if "error" in answer:
            raise ReleasedError(answer["error"])
        return answer["value"]

    def open(self, path: Path, **settings: object) -> str:
        """Open a node, available to expressions as `node`, and return its address."""
        return str(self(f"(node := crdtsync.open({str(path)!r}, listen='127.0.0.1:0', **{settings!r})).address"))

    def stop(self) -> None:
        """Kill the process."""
        self._process.kill()
        self._process.communicate()
