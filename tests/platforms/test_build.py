"""A build that cannot compile the kernels says so at once, and says what to install."""

import os
import subprocess
import sys

import pytest

from tests.parts.areas import ROOT

pytestmark = pytest.mark.slow


def refusal(before="", **variables):
    command = [sys.executable, "-c", f"import setup, sys\n{before}\nsetup.main()", "--name"]
    done = subprocess.run(command, cwd=ROOT, env=os.environ | variables, capture_output=True, text=True)
    assert done.returncode == 1 and "Traceback" not in done.stderr, done.stderr
    return done.stderr


def test_a_build_without_a_compiler():
    said = refusal(CC="no-such-compiler")
    assert "no-such-compiler was not found" in said and "install build-essential and python3-dev" in said


def test_a_build_for_windows_without_zig(tmp_path):
    assert "pip install ziglang" in refusal("sys.modules['ziglang'] = None", CRDTSYNC_WINDOWS_PYTHON=str(tmp_path))


def test_a_build_for_a_python_without_its_libraries(tmp_path):
    (tmp_path / "ziglang.py").touch()
    assert f"{tmp_path} lacks them" in refusal(CRDTSYNC_WINDOWS_PYTHON=str(tmp_path), PYTHONPATH=str(tmp_path))
