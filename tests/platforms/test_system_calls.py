"""The calls of native/portable.h mean the same on each system.  These tests also run under Wine."""

import errno
import os
import time
from types import SimpleNamespace

import pytest

from crdtsync import _native
from crdtsync.support.portable.files import read_at

HEAD_SIZE = 24  # of a record of the WAL
AWKWARD = b"a\r\nb\n\x1ac"  # which a file in text mode would change


@pytest.mark.parametrize("offset", [0, (1 << 31) + 5, (1 << 32) + 5])
def test_a_record_is_written_unchanged_at_its_offset(tmp_path, offset):
    file = os.open(tmp_path / "sparse", os.O_RDWR | os.O_CREAT)  # on Windows, that is text mode
    try:
        tail = _native.WalTail(1, 0, 0)
        tail.begin(SimpleNamespace(size=1 << 33, file=file), offset)  # it has no `write` to fall back on
        tail.append(AWKWARD)
        assert read_at(file, 100, offset + HEAD_SIZE) == AWKWARD
    finally:
        os.close(file)


def test_a_write_to_a_closed_file_raises():
    os.close(file := os.open(os.devnull, os.O_WRONLY))
    with pytest.raises(OSError) as raised:
        _native.write_zeros(file, 1)
    assert raised.value.errno == errno.EBADF


def test_the_wall_clock_is_that_of_python():
    assert time.time_ns() // 1_000_000 <= _native.wall_ms() <= time.time_ns() // 1_000_000
