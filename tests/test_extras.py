"""The advice about a missing extra works without crdtsync being in a registry."""

import shlex
import subprocess
import sys
from pathlib import Path

from crdtsync.support import extras

ROOT = Path(__file__).parent.parent


def command(extra):
    return shlex.split(extras.install_advice(extra).partition(" with: ")[2])


def test_the_command_names_the_packages_of_nested_extras_and_pip_accepts_it():
    words = command("mariadb")
    packages = words[4:]
    assert words[:4] == [sys.executable, "-m", "pip", "install"]
    assert all(any(each.startswith(name) for each in packages) for name in ("PyMySQL", "msgpack", "starlette"))
    assert not any("crdtsync" in each for each in packages)
    subprocess.run([*words, "--no-index", "--dry-run", "--no-deps", "--quiet"], check=True)


def test_a_source_tree_without_metadata_is_named_by_its_path(monkeypatch):
    monkeypatch.setattr(extras, "_requirements", list)
    assert command("age")[-1] == f"{ROOT}[age]"


def test_an_environment_without_pip_gets_uv(monkeypatch):
    monkeypatch.setattr(extras, "find_spec", lambda name: None)
    assert command("age")[:5] == ["uv", "pip", "install", "--python", sys.executable]
