"""Builds the compiled routines of the store, the hub and the Redis listener from native/. See also pyproject.toml.

Environment variables, for those who work on crdtsync:

- CRDTSYNC_DEBUG=1 compiles with C asserts, source line numbers and no optimisation.
- CRDTSYNC_SANITIZE=1 compiles with AddressSanitizer and UBSan, for `make test-sanitized`.
- CRDTSYNC_ANNOTATE=1 writes Cython's annotated source to native/*.html.
- CRDTSYNC_WINDOWS_PYTHON=FOLDER builds on any system for the Python for Windows in that folder.
"""

from __future__ import annotations

import os
import shutil
import sys
import sysconfig
from importlib.util import find_spec
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.bdist_wheel import bdist_wheel
from setuptools.command.build_ext import build_ext

SOURCES = {
    "crdtsync._native": "native/_native.pyx",
    "crdtsync.hub._native": "native/_hub.pyx",
    "crdtsync.redis._native": "native/_redis.pyx",
}
SANITIZERS = ["-fsanitize=address,undefined", "-fno-sanitize-recover=undefined", "-fno-omit-frame-pointer"]
WINDOWS_PYTHON = os.environ.get("CRDTSYNC_WINDOWS_PYTHON") or (sys.base_prefix if sys.platform == "win32" else "")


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
        "On Debian or Ubuntu, install build-essential and python3-dev. On Fedora, install gcc and python3-devel.\n"
        "On macOS, run `xcode-select --install`. Or install a wheel that `make wheels` has built on another machine."
    )


def require_zig() -> None:
    """End a build for Windows with advice if it lacks what it needs."""
    if sys.platform == "win32" and sysconfig.get_platform() != "win-amd64":
        sys.exit(f"On Windows, crdtsync needs a Python for x86-64, and this one is for {sysconfig.get_platform()}.")
    if find_spec("ziglang") is None:
        sys.exit(
            "For Windows, the kernels of crdtsync need the C compiler of Zig, which was not found.\n"
            "Run `pip install ziglang`. pip fetches it by itself unless you pass --no-build-isolation."
        )
    python_library()


def python_library() -> Path:
    """Return the file with which a module for Windows is linked, such as python311.lib."""
    for library in Path(WINDOWS_PYTHON, "libs").glob("python3??.lib"):
        return library
    sys.exit(
        f"The kernels of crdtsync need the folders include and libs of a Python for Windows, and {WINDOWS_PYTHON} "
        "lacks them.\nUse a full installation of Python, such as that of python.org or of conda-forge."
    )


def windows_abi() -> str:
    """Return the tag of the Python for Windows, such as cp311."""
    return python_library().stem.replace("python", "cp")


class WindowsModules(build_ext):
    """Compiles with Zig's clang, on Windows as on Linux. MSVC has neither 128-bit integers nor the builtins of GCC."""

    def get_ext_filename(self, fullname: str) -> str:
        return f"{os.path.join(*fullname.split('.'))}.{windows_abi()}-win_amd64.pyd"

    def build_extension(self, ext: Extension) -> None:
        # Zig leaves other files beside the module, which must not get into a wheel.
        linked, target = Path(self.build_temp, f"{ext.name}.pyd"), Path(self.get_ext_fullpath(ext.name))
        for file in linked, target:
            file.parent.mkdir(parents=True, exist_ok=True)
        compiler = [sys.executable, "-m", "ziglang", "cc", "-target", "x86_64-windows-gnu", "-shared"]
        # These are Python's own flags on Unix. Its header for Windows defines MS_WIN64 only for MSVC.
        flags = ["-DNDEBUG", "-fwrapv", "-DMS_WIN64=", "-fno-sanitize=undefined", *ext.extra_compile_args]
        files = [f"-I{Path(WINDOWS_PYTHON, 'include')}", *ext.sources, str(python_library()), "-o", str(linked)]
        self.spawn([*compiler, *flags, *files])
        shutil.copyfile(linked, target)


class WindowsWheel(bdist_wheel):
    """Names the wheel after the Python for Windows, which need not be the one that builds it."""

    def get_tag(self) -> tuple[str, str, str]:
        return windows_abi(), windows_abi(), "win_amd64"


def extensions() -> list[Extension]:
    """Return the cythonized extensions."""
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


def main() -> None:
    if sys.maxsize < 1 << 32:
        sys.exit("crdtsync needs a 64-bit Python, and this one has 32 bits.")
    if WINDOWS_PYTHON:
        require_zig()
    else:
        require_compiler()
    setup(
        ext_modules=extensions(),
        cmdclass={"build_ext": WindowsModules, "bdist_wheel": WindowsWheel} if WINDOWS_PYTHON else {},
        options={"build_ext": {"parallel": len(SOURCES)}},
    )


if __name__ == "__main__":  # Cython's worker processes import this file, unless they are forked
    main()
