"""`import crdtsync` must not load the heavy dependencies that only servers, benchmarks or the CLI use."""

from __future__ import annotations

import pkgutil
import subprocess
import sys
from importlib import import_module

import pytest

from crdtsync.support.moved import MOVED, MOVED_LAST, MOVED_PACKAGES, MOVED_SINCE, PACKAGES_MOVED_SINCE, new_path

HEAVY = ("numpy", "grpc", "click", "rich")


def test_import_loads_nothing_heavy() -> None:
    code = f"import sys, crdtsync; print([name for name in {HEAVY!r} if name in sys.modules])"
    done = subprocess.run([sys.executable, "-W", "error", "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


@pytest.mark.long
def test_public_names_load_lazily() -> None:
    code = (
        "import sys, crdtsync; before = 'crdtsync.node' in sys.modules; crdtsync.Node;"
        "print(before, 'crdtsync.node' in sys.modules, {'aio', *crdtsync.__all__} <= set(dir(crdtsync)))"
    )
    done = subprocess.run([sys.executable, "-W", "error", "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["False", "True", "True"]


def test_public_names_are_pinned() -> None:
    import crdtsync

    for name in crdtsync.__all__:
        assert getattr(crdtsync, name) is not None
    assert {"open", "Node", "Config", "CrdtsyncError", "__version__"} <= set(crdtsync.__all__)


def test_an_old_path_works_as_the_first_import() -> None:
    code = "import crdtsync.bounds as old, crdtsync.settings.bounds as new; assert old is new"
    subprocess.run([sys.executable, "-W", "error", "-c", code], check=True)


def test_every_old_path_gives_the_moved_module() -> None:
    for old, new in (MOVED | MOVED_SINCE | MOVED_LAST).items():
        assert import_module(f"crdtsync.{old}") is import_module(f"crdtsync.{new}")


def test_every_module_of_a_moved_package_has_its_old_path() -> None:
    for old in MOVED_PACKAGES | PACKAGES_MOVED_SINCE:
        new = new_path(old) or old  # some have returned to their first place
        for found in pkgutil.walk_packages(import_module(f"crdtsync.{new}").__path__, f"crdtsync.{new}."):
            module = import_module(found.name.replace(new, old))
            assert found.ispkg or module is import_module(found.name)


def test_a_moved_package_keeps_its_names_and_gains_none() -> None:
    code = (
        "from crdtsync.hub.upkeep import Upkeep, retention; from crdtsync.hub.outbound.ordered import joint;"
        "from crdtsync.hub.runtime import upkeep; assert (upkeep.Upkeep, upkeep.retention) == (Upkeep, retention)"
    )
    subprocess.run([sys.executable, "-W", "error", "-c", code], check=True)
    with pytest.raises(ModuleNotFoundError, match=r"crdtsync\.hub\.inbound\.nothing"):
        import_module("crdtsync.hub.inbound.nothing")
