"""Zig has clang and the headers of macOS and Windows.  setup.py compiles the kernels for Windows with it."""

import os
import subprocess
import sys

from crdtsync.support.portable.locks import lock
from tests.hub.servers import absent, installed
from tests.parts.areas import ROOT

PACKAGES = ("crdtsync", "crdtsync/hub", "crdtsync/redis")  # each has a compiled module


def zig_package():
    for folder in installed("zig").glob("lib/python*/site-packages/ziglang"):
        return folder
    return absent("Zig is not installed (.ci/servers platforms)")


def windows_python():
    if not (installed("windows") / "python.exe").exists():
        absent("Python for Windows is not installed (.ci/servers platforms)")
    return installed("windows")


def with_zig(folder):
    """Return variables with which Python finds Zig through an empty folder, and nothing else that lies beside Zig."""
    (folder / "ziglang").symlink_to(zig_package())
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("CRDTSYNC_")}
    return inherited | {"PYTHONPATH": str(folder)}


def compile_for_windows(scratch):
    """Put the modules for Windows into the checkout, beside those for Linux, unless they are up to date."""
    sources = [ROOT / "setup.py", *(file for file in (ROOT / "native").iterdir() if file.suffix != ".c")]
    changed = max(file.stat().st_mtime for file in sources)
    with (ROOT / "setup.py").open() as script:
        lock(script.fileno(), waits=True)  # another process of this run may be compiling them
        modules = [module for package in PACKAGES for module in (ROOT / package).glob("_native.*.pyd")]
        if len(modules) == len(PACKAGES) and all(module.stat().st_mtime > changed for module in modules):
            return
        command = [sys.executable, "setup.py", "-q", "build_ext", "--inplace"]
        command += ["--build-lib", scratch / "lib", "--build-temp", scratch / "temp"]
        variables = with_zig(scratch) | {"CRDTSYNC_WINDOWS_PYTHON": str(windows_python())}
        subprocess.run(command, cwd=ROOT, env=variables, check=True)
