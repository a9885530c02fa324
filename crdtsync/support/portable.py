"""The system calls and files that differ between operating systems, each with its fallback.

Linux with glibc has them all. musl cannot allocate on every file system. macOS has no `fdatasync`, `posix_fallocate` or
/proc, and its `fsync` leaves the data in the drive's cache.

The fallbacks are tested on Linux by removing each call, and have not been run on macOS or musl.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import re
import sys
from pathlib import Path

PROC = Path("/proc")
UNSUPPORTED = frozenset((errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY))
FDATASYNC_IS_DURABLE = hasattr(os, "fdatasync") and not hasattr(fcntl, "F_FULLFSYNC")
SYNC_FILE_RANGE_WRITE = 2
_sync_file_range = getattr(ctypes.CDLL(None), "sync_file_range", None)  # only Linux has it


def sync_data(fd: int) -> None:
    """Make a file's content durable. Raises OSError."""
    if FDATASYNC_IS_DURABLE:
        os.fdatasync(fd)
    else:
        sync_file(fd)


def sync_file(fd: int) -> None:
    """Make a file's content and metadata durable. Raises OSError."""
    if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(fd, full_sync)
            return
        except OSError as error:
            if error.errno not in UNSUPPORTED:  # after an I/O error, a second sync could succeed with the data lost
                raise
    os.fsync(fd)


def sync_directory(path: str | os.PathLike[str]) -> None:
    """Make the creations, renames and deletions in a directory durable. Raises OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync_file(fd)
    finally:
        os.close(fd)


def sync_name(directory: str | os.PathLike[str]) -> None:
    """Make a directory's own entry in its parent durable, even if the parent cannot be read. Raises OSError."""
    real = os.path.realpath(directory)
    if os.path.ismount(real):  # the entry belongs to another file system, which may be read-only
        return
    try:
        sync_directory(os.path.dirname(real))
    except PermissionError:  # a directory must be readable to be opened
        _sync_file_system(real)


def _sync_file_system(directory: str) -> None:
    syncfs = getattr(ctypes.CDLL(None, use_errno=True), "syncfs", None)
    if syncfs is None:
        os.sync()
        return
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        if syncfs(fd):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), directory)
    finally:
        os.close(fd)


def start_writeback(fd: int) -> bool:
    """Begin to write a file's changed pages, and return whether the system could. That makes nothing durable.

    It does not wait for the result, so a failed write is still reported by the next sync.
    """
    if _sync_file_range is None:
        return False
    entire_file = ctypes.c_int64(0), ctypes.c_int64(0)
    return not _sync_file_range(fd, *entire_file, SYNC_FILE_RANGE_WRITE)


def try_allocate(fd: int, size: int) -> None:
    """Reserve a file's blocks if the system can. The caller must still write them all. Raises OSError."""
    if hasattr(os, "posix_fallocate"):
        try:
            os.posix_fallocate(fd, 0, size)
        except OSError as error:
            if error.errno not in UNSUPPORTED:
                raise


def file_system(path: str | os.PathLike[str]) -> str:
    """Return the type of the file system that holds `path`, such as "ext4", or "" if it is unknown."""
    real, best, kind = os.fsencode(os.path.realpath(path)), b"", b""
    for line in _read_proc("self/mounts").splitlines():
        escaped, what = line.split(b" ", 3)[1:3]
        point = re.sub(rb"\\([0-3][0-7]{2})", lambda octal: bytes([int(octal[1], 8)]), escaped)
        inside = real == point or real.startswith(point.rstrip(b"/") + b"/")
        if inside and len(point) >= len(best):
            best, kind = point, what
    return os.fsdecode(kind)


def boot_id() -> str:
    """Return an id that changes whenever the machine boots, or "" if there is none."""
    return _read_proc("sys/kernel/random/boot_id").decode("ascii", "replace").strip()


def command_line() -> list[bytes]:
    """Return the interpreter's arguments. /proc is preferred, because `sys.orig_argv` can lose undecodable bytes."""
    return _read_proc("self/cmdline").split(b"\0")[1:-1] or [os.fsencode(each) for each in sys.orig_argv[1:]]


def patched_by_gevent(module: str) -> bool:
    """Return whether gevent has monkey-patched a module of the standard library."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched(module))


def _read_proc(name: str) -> bytes:
    with contextlib.suppress(OSError):
        return (PROC / name).read_bytes()
    return b""
