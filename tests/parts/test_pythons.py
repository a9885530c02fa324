"""CI takes the installed versions of Python in turn, and `make` never uses the environment of another version."""

import hashlib
import os
import shutil
import subprocess

import pytest

from tests.parts import pythons
from tests.parts.areas import ROOT


def imitate(path, script):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return path


def test_only_supported_interpreters_that_work_are_chosen(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setenv("PYENV_ROOT", str(tmp_path))
    imitate(tmp_path / "bin/python3.10", "exit 0")
    imitate(tmp_path / "bin/python3.12", "exit 127")
    with pytest.raises(SystemExit, match="Set PYTHON"):
        pythons.choose("0" * 40)
    working = [imitate(tmp_path / each, "exit 0") for each in ("versions/3.12.1/bin/python3.12", "bin/python3.14")]
    assert [pythons.choose(digit * 40) for digit in "012"] == [*working, working[0]]


def test_every_version_meets_every_long_part(monkeypatch):
    monkeypatch.setattr(pythons, "find", lambda version: version)
    commits = [hashlib.sha1(b"%d" % number).hexdigest() for number in range(1000)]
    parts = 4 * len(pythons.SUPPORTED)
    assert len({(pythons.choose(each), int(each, 16) % parts) for each in commits}) == parts * len(pythons.SUPPORTED)


@pytest.fixture
def make(tmp_path):
    """Return a function that shows what `make lint` would run in a folder that has no environment yet."""
    for name in ("Makefile", "pyproject.toml", "requirements.lock"):
        shutil.copy(ROOT / name, tmp_path)
    for version in ("3.11", "3.14"):
        imitate(tmp_path / version, f"echo {version}")

    def run(*arguments):
        command, variables = ["make", "--dry-run", "lint", *arguments], {"PATH": os.environ["PATH"]}
        return subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True)

    return run


def test_make_gives_another_version_its_own_environment(make, tmp_path):
    assert make("PYTHON=./3.14").stdout.endswith("\n.venv/bin/ruff check .\n")
    imitate(tmp_path / ".venv/bin/python", "echo 3.14")
    assert make().stdout.endswith("\n.venv/bin/ruff check .\n")
    assert make("PYTHON=./3.14").stdout.endswith("\n.venv/bin/ruff check .\n")
    other = make("PYTHON=./3.11").stdout
    assert "./3.11 -m venv .venv-3.11\n" in other and other.endswith("\n.venv-3.11/bin/ruff check .\n")


def test_make_refuses_a_named_environment_of_another_version_and_a_missing_interpreter(make, tmp_path):
    imitate(tmp_path / "mine/bin/python", "echo 3.14")
    refused = make("PYTHON=./3.11", "VENV=mine")
    assert refused.returncode and "mine has Python 3.14, but ./3.11 is 3.11" in refused.stderr
    refused = make("PYTHON=./absent", "VENV=mine")
    assert refused.returncode and "PYTHON=./absent cannot be run" in refused.stderr
