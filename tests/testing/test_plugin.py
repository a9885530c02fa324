"""The plugin as another project sees it: found by its entry point, light to import, and as documented."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.test_docs import ROOT, fenced

UNHEALED = """
def test_without_healing(crdtsync_cluster):
    cluster = crdtsync_cluster(2)
    cluster.partition(0)
    cluster[0].pncounter("stock").increment(5)
    cluster.wait_converged(timeout=0.1)
"""
UNHEALED_MESSAGE = """\
The cluster did not converge within 0.1 s.
It is partitioned into node0 | node1. Call heal() first.
In bucket 'default':
  node1 is missing 1 of 1 updates
  'stock' (pncounter): node0 has 5, node1 has nothing
"""
CLEANUP = """
kept = []

def test_keep(crdtsync_node, crdtsync_cluster):
    kept.extend([crdtsync_node, *crdtsync_cluster(2)])
    assert not any(node.closed for node in kept)

def test_closed_afterwards():
    assert [node.closed for node in kept] == [True] * 3
"""


@pytest.mark.slow
def test_the_asynchronous_store_works_in_any_event_loop(crdtsync_aio) -> None:
    assert [asyncio.run(crdtsync_aio.gcounter("visits").add(1)) for _ in range(2)] == [1, 2]


def install_entry_point(directory: Path) -> None:
    """Write the metadata that an installation would, from pyproject.toml."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    ((name, module),) = project["entry-points"]["pytest11"].items()
    metadata = directory / "crdtsync-0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: crdtsync\nVersion: 0\n")
    (metadata / "entry_points.txt").write_text(f"[pytest11]\n{name} = {module}\n")


def run_pytest(directory: Path, *options: str) -> str:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment["PYTHONPATH"] = os.pathsep.join([str(directory), str(ROOT)])
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", "-W", "error", *options]
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=600)
    return done.stdout + done.stderr


@pytest.mark.long
def test_the_documented_examples_run_in_another_project(tmp_path: Path) -> None:
    text = (ROOT / "docs/guide/embedding.md").read_text().partition("## Test your program")[2]
    examples = fenced(text, "python")
    install_entry_point(tmp_path)
    for number, code in enumerate([*examples, UNHEALED, CLEANUP]):
        (tmp_path / f"test_{number}.py").write_text(code)
    output = run_pytest(tmp_path)
    assert f"1 failed, {len(examples) + 2} passed" in output, output
    assert all(line in output for line in UNHEALED_MESSAGE.splitlines()), output


@pytest.mark.long
def test_naming_the_plugin_does_not_load_it_twice(tmp_path: Path) -> None:
    install_entry_point(tmp_path)
    (tmp_path / "test_one.py").write_text("def test_empty(crdtsync_node):\n    assert not list(crdtsync_node.keys())\n")
    assert "1 passed" in run_pytest(tmp_path, "-p", "crdtsync.testing.plugin")


def test_importing_the_plugin_has_no_side_effects() -> None:
    code = """
import os, sys, threading, pytest
modules, environment = set(sys.modules), dict(os.environ)
import crdtsync.testing.plugin
assert environment == dict(os.environ) and threading.active_count() == 1
print(*(name for name in set(sys.modules) - modules if name.split(".")[0] not in sys.stdlib_module_names))
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60)
    loaded = {name for name in done.stdout.split() if not name.startswith("crdtsync.testing")}
    assert loaded == {"crdtsync", "crdtsync.errors"}
