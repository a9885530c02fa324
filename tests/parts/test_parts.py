"""Every test has exactly one area and one part, and the parts keep their limits."""

import re
import subprocess
import sys
from collections import Counter

import pytest

from tests.parts import durations
from tests.parts.areas import ALONE, AREAS, ROOT, arguments_for
from tests.parts.division import SECONDS_MAX, all_parts, divide
from tests.parts.durations import CORES, WORKERS, Duration


def files_of(area):
    arguments = arguments_for(area)
    ignored = [ROOT / each.removeprefix("--ignore=") for each in arguments if each.startswith("--ignore=")]
    found = (file for each in arguments if not each.startswith("--") for file in (ROOT / each).rglob("test_*.py"))
    return [file for file in found if not any(map(file.is_relative_to, ignored))]


def test_every_file_is_in_exactly_one_area():
    found = Counter(file for area in AREAS for file in files_of(area))
    assert found == Counter({*(ROOT / "tests").rglob("test_*.py")} - {ROOT / ALONE})
    assert all((ROOT / path).is_dir() for area in AREAS.values() for path in area.paths)


def test_every_server_of_an_area_can_be_installed():
    extras = re.search(r"^extras=\((.*)\)", (ROOT / ".ci/servers").read_text(), re.MULTILINE)[1]
    assert {name for area in AREAS.values() for name in area.servers.split()} == set(extras.split())


def test_the_stored_durations_keep_the_limits():
    minutes = {name: part.seconds() / 60 for name, part in all_parts().items()}
    assert all(minutes.values()), minutes
    assert max(minutes.values()) <= 15 and sum(minutes.values()) <= 145, minutes


@pytest.mark.parametrize(("processor", "elapsed"), [(CORES, CORES), (0, WORKERS)], ids=["busy", "waiting"])
def test_an_area_is_cut_into_even_parts_that_leave_no_test_out(processor, elapsed):
    stored = [Duration(f"test_{number:04}", processor, elapsed) for number in range(3 * SECONDS_MAX - 30)]
    parts = divide("area", stored)
    assert [part.name for part in parts] == ["area-1", "area-2", "area-3"]
    assert [sum(part.has(each.test) for each in stored) for part in parts] == [SECONDS_MAX - 10] * 3
    for new in ("a", "test_1000_new", "z"):
        assert sum(part.has(new) for part in parts) == 1
    assert [part.name for part in divide("area", stored[:SECONDS_MAX])] == ["area"]


PROBE = """
import subprocess, sys

def test_child():
    subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.2: pass"], check=True)

def test_one(): pass
def test_other(): pass
"""


@pytest.mark.slow
def test_a_stored_duration_includes_the_work_of_child_processes(tmp_path, monkeypatch):
    (tmp_path / "test_probe.py").write_text(PROBE)
    options = ["--disable-plugin-autoload", "-p", "tests.parts.plugin", f"--store-durations={tmp_path / 'probe.txt'}"]
    subprocess.run([sys.executable, "-m", "pytest", *options, "--rootdir", tmp_path, tmp_path], cwd=ROOT, check=True)
    monkeypatch.setattr(durations, "FOLDER", tmp_path)
    assert [each.test for each in durations.load("probe")] == ["test_probe.py", "test_probe.py::test_child"]
