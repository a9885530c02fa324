"""The environment of a run: processor, memory, kernel, file system, versions, commit and load."""

from __future__ import annotations

import os
import platform
import subprocess
from importlib import metadata
from pathlib import Path
from typing import Any

import psutil

import crdtsync
from crdtsync.support.portable.host import file_system

PACKAGES = ("crdtsync", "grpcio", "lmdb", "msgspec", "protobuf", "sortedcontainers", "numpy", "hdrhistogram")
ROOT = Path(crdtsync.__file__).parent.parent


def describe(directory: Path) -> dict[str, Any]:
    """Describe this machine and the file system of `directory`."""
    return {
        "processor": processor(),
        "cores": os.cpu_count(),
        "memory_bytes": psutil.virtual_memory().total,
        "system": platform.platform(),
        "file_system": file_system(directory) or "unknown",
        "load_before": os.getloadavg()[0],
    }


def processor() -> str:
    """Return the processor's model name."""
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        lines = []
    return next((line.split(":", 1)[1].strip() for line in lines if line.startswith("model name")), platform.machine())


def versions() -> dict[str, str]:
    """Return the versions of Python and the dependencies."""
    found = {"python": platform.python_version()}
    for name in PACKAGES:
        try:
            found[name] = metadata.version(name)
        except metadata.PackageNotFoundError:
            continue
    return found


def commit() -> str:
    """Return this tree's git commit, with "+" if it has uncommitted changes, or "" outside a repository."""
    head = _git("rev-parse", "HEAD")
    return f"{head}+" if head and _git("status", "--porcelain", "--untracked-files=no") else head


def _git(*arguments: str) -> str:
    if not (ROOT / ".git").exists():
        return ""
    try:
        done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, timeout=30)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return done.stdout.strip() if done.returncode == 0 else ""
