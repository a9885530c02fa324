"""Builds the compiled routines of the store, the hub and the Redis listener from native/. See also pyproject.toml.

Environment variables:

- CRDTSYNC_PURE=1 builds without a compiler; crdtsync.kernels.pure is used instead.  Windows always builds so.
- CRDTSYNC_DEBUG=1 compiles with C asserts, source line numbers and no optimisation.
- CRDTSYNC_SANITIZE=1 compiles with AddressSanitizer and UBSan, for `make test-sanitized`.
- CRDTSYNC_ANNOTATE=1 writes Cython's annotated source to native/*.html.
"""

from __future__ import annotations

import os
import shutil
import sys
import sysconfig
from pathlib import Path

from setuptools import Extension, setup

SOURCES = {
    "crdtsync._native": "native/_native.pyx",
    "crdtsync.hub._native": "native/_hub.pyx",
    "crdtsync.redis._native": "native/_redis.pyx",
}
SANITIZERS = ["-fsanitize=address,undefined", "-fno-sanitize-recover=undefined", "-fno-omit-frame-pointer"]


def is_enabled(name: str) -> bool:
    """Return whether an environment variable is set to something other than "" or 0."""
    return os.environ.get(name, "") not in ("", "0")


def require_compiler() -> None:
    """End the build with advice if it would fail minutes later for lack of a compiler or of Python's headers."""
    compiler = (os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc").split()[0]
    if shutil.which(compiler) is None:
        missing = f"a C compiler, and {compiler} was not found"
    elif not Path(sysconfig.get_paths()["include"], "Python.h").exists():
        missing = "the header Python.h, which was not found"
    else:
        return
    sys.exit(
        f"The kernels of crdtsync need {missing}.\n"
        "On Debian or Ubuntu, install build-essential and python3-dev. On macOS, run `xcode-select --install`.\n"
        "Or set CRDTSYNC_PURE=1, which installs the slower kernels in pure Python."
    )


def extensions() -> list[Extension]:
    """Return the cythonized extensions, or none for a pure build."""
    if is_enabled("CRDTSYNC_PURE"):
        return []
    if sys.platform == "win32":
        print("The kernels of crdtsync do not compile on Windows, so the slower ones in pure Python are installed.")
        return []
    require_compiler()
    from Cython.Build import cythonize

    debug, sanitize = is_enabled("CRDTSYNC_DEBUG"), is_enabled("CRDTSYNC_SANITIZE")
    # -g0 overrides Python's own -g, which slows the build. Profilers find function names without it.
    flags = ["-O0", "-g", "-UNDEBUG"] if debug else ["-O3", "-g0", "-fno-strict-aliasing"]
    if sanitize:
        # Optimising the instrumented code, or tracking its variables, takes longer than the tests that run on it.
        flags = ["-O0", "-g1", "-UNDEBUG", "-fno-strict-aliasing", *SANITIZERS]
    flags.append("-Wno-misleading-indentation")  # this check of Python's -Wall is very slow on files of this size
    link_flags = SANITIZERS if sanitize else []
    declared = [
        Extension(name, [source], extra_compile_args=flags, extra_link_args=link_flags)
        for name, source in SOURCES.items()
    ]
    modules: list[Extension] = cythonize(
        declared,
        include_path=["native"],
        nthreads=len(SOURCES),
        annotate=is_enabled("CRDTSYNC_ANNOTATE"),
        emit_linenums=debug,
        force=debug or sanitize or is_enabled("CRDTSYNC_ANNOTATE"),
    )
    return modules


if __name__ == "__main__":  # Cython's worker processes import this file, unless they are forked
    setup(ext_modules=extensions(), options={"build_ext": {"parallel": len(SOURCES)}})
