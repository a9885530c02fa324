"""Finds the supported versions of Python on this machine, which CI takes in turn."""

import os
import re
import subprocess
from pathlib import Path

from tests.parts.areas import ROOT

SUPPORTED = re.findall(r'"Programming Language :: Python :: (3\.\d+)"', (ROOT / "pyproject.toml").read_text())
# A system's Python may lack what the build needs, and pyenv's shim fails for a version that is not selected.
PROBE = "import ensurepip, sqlite3, ssl, sysconfig; open(sysconfig.get_path('include') + '/Python.h')"


def works(python):
    return os.access(python, os.X_OK) and subprocess.run([python, "-c", PROBE], capture_output=True).returncode == 0


def find(version):
    """Return the first working interpreter of a version, on PATH or among pyenv's, or None."""
    pyenv = Path(os.environ.get("PYENV_ROOT") or Path.home() / ".pyenv")
    folders = [*os.get_exec_path(), *sorted(pyenv.glob(f"versions/{version}.*[0-9]/bin"))]
    return next(filter(works, (Path(folder, f"python{version}") for folder in folders)), None)


def choose(commit):
    """Return an interpreter by a commit's hash.  All installed versions are equally likely."""
    found = [python for version in SUPPORTED if (python := find(version))]
    if not found:
        raise SystemExit(f"Python {', '.join(SUPPORTED)}: none was found with venv and its headers. Set PYTHON.")
    # The long part depends on the whole hash.  With that number here too, some pairs would never meet.
    return found[int(commit[:8], 16) % len(found)]
