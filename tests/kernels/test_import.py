"""Without its compiled modules or without the GIL, crdtsync stops with one error that says what to do."""

import shutil
import subprocess
import sys
from pathlib import Path

import crdtsync


def error_of(*arguments, folder=None):
    done = subprocess.run([sys.executable, *arguments], cwd=folder, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1 and done.stderr.count("Traceback") == 1, done.stderr
    return done.stderr.splitlines()[-1]


def test_an_unbuilt_checkout_says_how_to_build_it(tmp_path):
    package = tmp_path / "crdtsync"
    package.mkdir()
    for name in ("__init__.py", "errors.py", "_native.pyi"):
        shutil.copy(Path(crdtsync.__file__).with_name(name), package)
    # Without -S, an editable installation would lend its own compiled modules.
    error = error_of("-S", "-c", "from crdtsync.hub import Hub", folder=tmp_path)
    assert error.startswith(f"ImportError: {package} has no compiled modules") and "`make env`" in error
    assert "start Python in another folder" in error


def test_an_interpreter_without_the_gil_is_refused():
    """Without the GIL (Python 3.14 with PYTHON_GIL=0), two writing threads mix up their events."""
    code = "import sys; sys._is_gil_enabled = lambda: False\nimport crdtsync.kernels"
    assert "Set PYTHON_GIL=1" in error_of("-c", code)
