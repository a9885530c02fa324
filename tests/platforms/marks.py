"""The one mark that skips a test on Windows.  It names what the test cannot do without, and excuses no failure."""

import sys

import pytest

REASONS = {
    "fork": "Windows has no fork",
    "signals": "Windows cannot send a signal to a thread",
    "unix sockets": "Python has no Unix sockets on Windows",
    "rlimits": "Windows has no resource limits",
    "/proc": "Windows has no /proc",
    "tmpfs": "Windows cannot mount a small file system",
    "owners": "files have no uid and no mode on Windows",
    "symbolic links": "Wine 8 makes no symbolic links",
    "online compaction": "Windows cannot replace a mapped file",
    "unix calls": "the test makes or replaces a system call that Windows lacks",
    "old releases": "releases up to 0.6.0 do not run on Windows",
}


def needs(what):
    """Return the mark for a key of `REASONS`."""
    return pytest.mark.skipif(sys.platform == "win32", reason=REASONS[what])
