"""Builds an sdist, a manylinux wheel for the Python that runs this script, and a wheel for Windows.

    python deploy/build_wheels.py FOLDER [--windows-python FOLDER]

It needs Linux and the packages of the extra `dev`, and for Windows the package ziglang. Both wheels are built from the
sdist, so they prove that it is complete, and nothing that an earlier build left in the checkout gets into them.
"""

import argparse
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent


def run(module: str, *arguments: str | Path, **variables: str) -> None:
    """Run a module of this Python, without the variables that make setup.py build for debugging."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("CRDTSYNC_")}
    if subprocess.run([sys.executable, "-m", module, *arguments], env=inherited | variables).returncode:
        sys.exit(f"No wheels were built, because `{module}` has failed. Its error is above.")


def build_wheel(sdist: Path, folder: Path, **variables: str) -> None:
    options = ["--quiet", "--no-index", "--no-deps", "--no-build-isolation", "--no-cache-dir"]
    run("pip", "wheel", *options, "--wheel-dir", folder, sdist, **variables)


def build_all(scratch: Path, windows_python: Path | None) -> list[Path]:
    """Build the files in an empty folder, and return them."""
    finished, unrepaired = scratch / "finished", scratch / "unrepaired"
    run("build", "--quiet", "--sdist", "--no-isolation", "--outdir", finished, ROOT)
    (sdist,) = finished.iterdir()
    print("Compiling the kernels, which takes a few minutes for each wheel.", flush=True)
    if windows_python:
        build_wheel(sdist, finished, CRDTSYNC_WINDOWS_PYTHON=str(windows_python.resolve()))
    # The link command of pyenv's and conda's Python would make the modules search this machine's folders for libraries.
    compiler = os.environ.get("CC") or sysconfig.get_config_var("CC")
    build_wheel(sdist, unrepaired, LDSHARED=f"{compiler} -shared")
    with_patchelf = os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()])
    run("auditwheel", "repair", "--wheel-dir", finished, *unrepaired.iterdir(), PATH=with_patchelf)
    return sorted(finished.iterdir())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="where the files go; those of other versions of Python stay")
    parser.add_argument("--windows-python", type=Path, help="the Python for Windows for which to build a wheel too")
    options = parser.parse_args()
    if sys.platform != "linux":
        sys.exit("A manylinux wheel can only be built on Linux. Use cibuildwheel, which pyproject.toml configures.")
    options.folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        for built in build_all(Path(scratch), options.windows_python):
            print(shutil.copy(built, options.folder))


if __name__ == "__main__":
    main()
