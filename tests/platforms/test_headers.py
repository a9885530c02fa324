"""The kernels' C is valid with the headers of macOS, and loses no bits on Windows.  Nothing is linked or run."""

import re
import subprocess
import sysconfig

import pytest

from tests.parts.areas import ROOT
from tests.platforms.zig import windows_python, zig_package

pytestmark = pytest.mark.long

each_kernel = pytest.mark.parametrize("kernel", ["_native", "_hub", "_redis"])


def check(source, target, system, *options):
    """Return clang's warnings."""
    zig = zig_package()
    command = [zig / "zig", "clang", "-target", target, "-fsyntax-only", "-nostdinc", *options]
    command += [f"-isystem{zig}/lib/include", f"-isystem{zig}/lib/libc/include/any-{system}-any"]
    done = subprocess.run([*command, source], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stderr


def conversions_to_long(source):
    """Return the places where Windows would keep a value in a `long`, of 32 bits, that may be too large for it."""
    options = "-D__MSVCRT_VERSION__=0xE00", "-DMS_WIN64=", f"-I{windows_python() / 'include'}"
    warnings = check(source, "x86_64-windows-gnu", "windows", *options, "-Wshorten-64-to-32", "-Wsign-conversion")
    return re.findall(r"^.* warning: .* to '(?:unsigned )?long' .*\n.*", warnings, re.MULTILINE)


@each_kernel
def test_a_kernel_compiles_for_macos(kernel):
    check(ROOT / "native" / f"{kernel}.c", "arm64-apple-macos13", "darwin", f"-I{sysconfig.get_paths()['include']}")


@each_kernel
def test_a_kernel_needs_no_long_of_64_bits(kernel):
    """Cython makes a `long` of a variable that is first given a literal.  Declare its type."""
    assert conversions_to_long(ROOT / "native" / f"{kernel}.c") == []


@pytest.mark.parametrize("wider", ["unsigned int", "long long"])
def test_a_conversion_to_long_is_found(tmp_path, wider):
    (source := tmp_path / "cut.c").write_text(f"long cut({wider} value) {{ return value; }}\n")
    assert len(conversions_to_long(source)) == 1
