"""The kernels' C is valid with the headers of macOS.  Nothing is linked or run."""

import subprocess
import sysconfig

import pytest

from tests.hub.servers import absent, installed
from tests.parts.areas import ROOT

pytestmark = pytest.mark.long


@pytest.mark.parametrize("kernel", ["_native", "_hub", "_redis"])
def test_a_kernel_compiles_for_macos(kernel):
    zig = next(installed("zig").glob("lib/python*/site-packages/ziglang"), installed("zig"))
    if not (zig / "zig").exists():
        absent("Zig, which has clang and the headers of macOS, is not installed (.ci/servers platforms)")
    headers = [zig / "lib/include", *(zig / "lib/libc/include").glob("any-darwin-any")]
    command = [zig / "zig", "clang", "-target", "arm64-apple-macos13", "-fsyntax-only", "-nostdinc"]
    command += [*(f"-isystem{each}" for each in headers), "-I", sysconfig.get_paths()["include"]]
    done = subprocess.run([*command, ROOT / "native" / f"{kernel}.c"], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
