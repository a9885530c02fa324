"""After `pip install .`, the user is still in the clone. Child processes must not import its unbuilt package."""

import subprocess
import sys
import time

import pytest

from crdtsync.devtools.demo.process import Process, Task


@pytest.fixture(autouse=True)
def clone(tmp_path, monkeypatch):
    (tmp_path / "crdtsync").mkdir()
    (tmp_path / "crdtsync" / "__init__.py").write_text("raise ImportError('the clone was imported')")
    monkeypatch.chdir(tmp_path)


def test_the_hubs_simulator_starts_itself_again(monkeypatch):
    monkeypatch.setenv("PYTHONHASHSEED", "random")
    command = [sys.executable, "-P", "-m", "crdtsync", "simulate", "--hub", "--seeds", "1..2", "--trace"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert "--trace and --shrink require --seed" in done.stderr  # which only the second process finds


def test_a_worker_of_the_demo_opens_its_node(tmp_path):
    worker = Process("EWR", tmp_path / "log")
    ready = worker.start(Task("EWR", str(tmp_path / "node"), "missing.zip", 1, "", "", []))
    try:
        assert ready.result(120).startswith("127.0.0.1:")
    finally:
        worker.stop()
        worker.join(time.monotonic() + 20)
