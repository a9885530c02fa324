"""Makes the calls of Windows that Python does not offer.  Each raises the OSError that Unix would raise."""

from __future__ import annotations

import ctypes
import errno
import os
import sys
import time
from ctypes import wintypes

assert sys.platform == "win32"

import msvcrt  # noqa: E402

GENERIC_READ, GENERIC_WRITE, SHARE_ALL = 0x80000000, 0x40000000, 7
CREATE_NEW, OPEN_EXISTING, OPEN_ALWAYS = 1, 3, 4
BACKUP_SEMANTICS, OPEN_REPARSE_POINT = 0x02000000, 0x00200000
FAIL_IMMEDIATELY, EXCLUSIVE_LOCK = 1, 2
ACCESS_DENIED, LOCK_VIOLATION, HANDLE_EOF, ALREADY_EXISTS = 5, 33, 38, 183
DISK_FULL, NO_ROOM = 112, (39, 1295)  # Python turns only the first into ENOSPC.  The last is an exceeded quota
CANNOT_FLUSH = (1, ACCESS_DENIED, 50, 87)  # the file system has no such call for a directory
LOCKED_BYTE = 1 << 62  # a lock keeps other processes from reading its bytes, so it lies far beyond the content
LOCK_POLL_SECONDS = 0.01
REMOTE_DRIVE = 4
INVALID_HANDLE = wintypes.HANDLE(-1).value
ACCESS = {os.O_RDONLY: GENERIC_READ, os.O_WRONLY: GENERIC_WRITE, os.O_RDWR: GENERIC_READ | GENERIC_WRITE}

_kernel = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel.CreateFileW.restype = _kernel.CreateEventW.restype = wintypes.HANDLE


class _Overlapped(ctypes.Structure):
    _fields_ = (
        ("status", ctypes.c_size_t),
        ("done", ctypes.c_size_t),
        ("offset", ctypes.c_uint64),
        ("event", wintypes.HANDLE),
    )


def _handle(fd: int) -> wintypes.HANDLE:
    return wintypes.HANDLE(msvcrt.get_osfhandle(fd))


def _at(offset: int) -> object:
    return ctypes.byref(_Overlapped(offset=offset))


def error_of(code: int, path: str | None) -> OSError:
    """Return the exception for an error code of Windows."""
    return OSError(None, ctypes.FormatError(code).strip().rstrip("."), path, DISK_FULL if code in NO_ROOM else code)


def _last_error(path: str | None = None) -> OSError:
    return error_of(ctypes.get_last_error(), path)


def _create_file(path: str, access: int, disposition: int, options: int) -> int:
    handle = _kernel.CreateFileW(path, wintypes.DWORD(access), SHARE_ALL, None, disposition, options, None)
    if handle == INVALID_HANDLE:
        raise _last_error(path)
    return handle


def open_file(path: str, flags: int, *, follows_links: bool) -> int:
    """Open a file so that it can be renamed and deleted meanwhile, which `os.open` prevents."""
    disposition = CREATE_NEW if flags & os.O_EXCL else OPEN_ALWAYS if flags & os.O_CREAT else OPEN_EXISTING
    access = ACCESS[flags & (os.O_WRONLY | os.O_RDWR)]
    handle = _create_file(path, access, disposition, 0 if follows_links else OPEN_REPARSE_POINT)
    fd = msvcrt.open_osfhandle(handle, os.O_NOINHERIT)
    if flags & os.O_TRUNC:
        os.ftruncate(fd, 0)
    return fd


def read_at(fd: int, size: int, offset: int) -> bytes:
    """Read like `os.pread`, except that the file's position moves."""
    data, done = ctypes.create_string_buffer(size), wintypes.DWORD()
    is_read = _kernel.ReadFile(_handle(fd), data, size, ctypes.byref(done), _at(offset))
    if not is_read and ctypes.get_last_error() != HANDLE_EOF:
        raise _last_error()
    return data.raw[: done.value]


def write_at(fd: int, data: bytes, offset: int) -> int:
    """Write like `os.pwrite`, except that the file's position moves."""
    done = wintypes.DWORD()
    if not _kernel.WriteFile(_handle(fd), data, len(data), ctypes.byref(done), _at(offset)):
        raise _last_error()
    return done.value


def flush_directory(path: str) -> None:
    """Make a directory's entries durable, if its file system and its permissions allow that."""
    try:
        handle = _create_file(path, GENERIC_WRITE, OPEN_EXISTING, BACKUP_SEMANTICS)
        try:
            if not _kernel.FlushFileBuffers(wintypes.HANDLE(handle)):
                raise _last_error(path)
        finally:
            close_handle(handle)
    except OSError as error:
        if error.winerror not in CANNOT_FLUSH:
            raise


def lock(fd: int, *, is_shared: bool, waits: bool) -> None:
    """Lock a file like `flock`.  It polls, because Ctrl+C would not end a wait of the system."""
    flags = FAIL_IMMEDIATELY | (0 if is_shared else EXCLUSIVE_LOCK)
    while not _kernel.LockFileEx(_handle(fd), flags, 0, 1, 0, _at(LOCKED_BYTE)):
        if ctypes.get_last_error() != LOCK_VIOLATION:
            raise _last_error()
        if not waits:
            raise BlockingIOError(errno.EWOULDBLOCK, "The file is locked")
        time.sleep(LOCK_POLL_SECONDS)


def unlock(fd: int) -> None:
    """Release the lock that `lock` has taken."""
    _kernel.UnlockFileEx(_handle(fd), 0, 1, 0, _at(LOCKED_BYTE))


def is_on_network_drive(path: str) -> bool:
    r"""Return whether an absolute path begins with \\server\share, or with a letter that is mapped to a share."""
    drive = os.path.splitdrive(path)[0].upper()
    if drive.startswith(("\\\\?\\", "\\\\.\\")):  # these also name local volumes, as in \\?\C:
        if drive[4:].partition("\\")[0] == "UNC":
            return True
        drive = drive[4:] if drive.endswith(":") else drive
    elif drive.startswith("\\\\"):
        return True
    return bool(_kernel.GetDriveTypeW(f"{drive}\\") == REMOTE_DRIVE)


def take_name(name: str) -> int | None:
    """Return a handle that keeps a name of the machine taken until it is closed, or None if the name is taken."""
    ctypes.set_last_error(0)
    handle, code = _kernel.CreateEventW(None, True, False, f"Global\\{name}"), ctypes.get_last_error()
    if handle and code != ALREADY_EXISTS:
        return handle
    if handle:
        close_handle(handle)
    elif code != ACCESS_DENIED:  # which says that another user has it
        raise _last_error()
    return None


def close_handle(handle: int) -> None:
    """Close a handle that no file descriptor owns."""
    _kernel.CloseHandle(wintypes.HANDLE(handle))
