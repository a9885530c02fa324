"""A build that cannot compile the kernels says so at once."""

import os
import subprocess
import sys

import pytest

from tests.parts.areas import ROOT


@pytest.mark.slow
def test_a_build_without_a_compiler_says_how_to_go_on():
    def build(**variables):
        variables = os.environ | {"CC": "no-such-compiler", "CRDTSYNC_PURE": ""} | variables
        command = [sys.executable, "setup.py", "--name"]
        return subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True)

    refused = build()
    assert refused.returncode == 1 and "no-such-compiler was not found" in refused.stderr
    assert "CRDTSYNC_PURE=1" in refused.stderr
    assert build(CRDTSYNC_PURE="1").stdout.split() == ["crdtsync"]
