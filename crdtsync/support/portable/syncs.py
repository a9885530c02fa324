"""Makes files and their names durable.

macOS has no `fdatasync` or `posix_fallocate`, and its `fsync` leaves the data in the drive's cache.  musl cannot
allocate on every file system.  On Windows, `os.fsync` flushes the drive's cache too.
"""

from __future__ import annotations

import ctypes
import errno
import os
import sys

from crdtsync.support.portable.files import open_file
from crdtsync.support.portable.host import c_function

if sys.platform == "win32":
    from crdtsync.support.portable import windows

try:
    import fcntl

    FULL_SYNC: int = getattr(fcntl, "F_FULLFSYNC", 0)  # the command by which macOS flushes the drive's cache
except ImportError:
    FULL_SYNC = 0

UNSUPPORTED = frozenset((errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY))
FDATASYNC_IS_DURABLE = hasattr(os, "fdatasync") and not FULL_SYNC
KERNELS_CAN_SYNC = not FULL_SYNC  # only `sync_file` copes with a file system that refuses that command
SYNC_FILE_RANGE_WRITE = 2
_sync_file_range = c_function("sync_file_range")  # only Linux has it


def sync_data(fd: int) -> None:
    """Make a file's content durable. Raises OSError."""
    if FDATASYNC_IS_DURABLE:
        os.fdatasync(fd)
    else:
        sync_file(fd)


def sync_file(fd: int) -> None:
    """Make a file's content and metadata durable. Raises OSError."""
    if FULL_SYNC:
        try:
            fcntl.fcntl(fd, FULL_SYNC)
            return
        except OSError as error:
            if error.errno not in UNSUPPORTED:  # after an I/O error, a second sync could succeed with the data lost
                raise
    os.fsync(fd)


def sync_directory(path: str | os.PathLike[str]) -> None:
    """Make the creations, renames and deletions in a directory durable. Raises OSError."""
    if sys.platform == "win32":
        windows.flush_directory(os.fspath(path))
    else:
        _sync_and_close(os.open(path, os.O_RDONLY | os.O_DIRECTORY))


def sync_path(path: str | os.PathLike[str]) -> None:
    """Make a directory, or a file that is not open, durable. Raises OSError."""
    if os.path.isdir(path):
        sync_directory(path)
    else:  # Windows syncs only what is open for writing
        _sync_and_close(open_file(path, os.O_RDWR if sys.platform == "win32" else os.O_RDONLY))


def _sync_and_close(fd: int) -> None:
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
    syncfs = c_function("syncfs")
    if syncfs is None:
        os.sync()
        return
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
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
