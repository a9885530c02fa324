"""Kernel selection: forced, detected or by fallback. A forced choice never falls back."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.laws import implementations

WITHOUT_NATIVE = "import sys; sys.modules['crdtsync._native'] = None\n"
PRINT_IMPLEMENTATION = "from crdtsync import kernels; print(kernels.IMPLEMENTATION, kernels.row_join.__module__)"


def run(code: str, forced: str) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {"CRDTSYNC_KERNELS": forced}
    return subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, timeout=60)


def test_pure_can_be_forced() -> None:
    assert run(PRINT_IMPLEMENTATION, "pure").stdout.split() == ["pure", "crdtsync.kernels.pure.joins"]


@pytest.mark.skipif("native" not in implementations(), reason="built without a compiler: CRDTSYNC_PURE=1")
@pytest.mark.parametrize("forced", ["native", ""])
def test_native_is_used_when_forced_or_found(forced: str) -> None:
    assert run(PRINT_IMPLEMENTATION, forced).stdout.split() == ["native", "crdtsync._native"]


def test_pure_is_used_when_native_is_missing() -> None:
    assert run(WITHOUT_NATIVE + PRINT_IMPLEMENTATION, "").stdout.split() == ["pure", "crdtsync.kernels.pure.joins"]


def test_forcing_a_missing_native_fails_on_import() -> None:
    done = run(WITHOUT_NATIVE + "import crdtsync.kernels", "native")
    assert done.returncode == 1
    assert "ImportError: CRDTSYNC_KERNELS=native, but the compiled kernels cannot be loaded" in done.stderr


def test_an_unknown_implementation_fails_on_import() -> None:
    done = run("import crdtsync.kernels", "fast")
    assert done.returncode == 1 and "CRDTSYNC_KERNELS must be native or pure, not 'fast'" in done.stderr


def test_an_interpreter_without_the_gil_is_refused() -> None:
    """Without the GIL (Python 3.14 with PYTHON_GIL=0), two writing threads mix up their events."""
    done = run("import sys; sys._is_gil_enabled = lambda: False\nimport crdtsync.kernels", "")
    assert done.returncode == 1 and "Set PYTHON_GIL=1" in done.stderr
