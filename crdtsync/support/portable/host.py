"""Tells what the system says about the machine, this process and its user.

psutil is imported where it is used, since the start of most commands needs none of it.  What it does not tell is read
from /proc, which only Linux has.
"""

from __future__ import annotations

import contextlib
import ctypes
import getpass
import os
import sys
from pathlib import Path
from typing import Any

PROC = Path("/proc")
IS_WINDOWS = sys.platform == "win32"


def c_function(name: str) -> Any:
    """Return a function of the C library, which sets `ctypes.get_errno`, or None if this system lacks it."""
    if sys.platform == "win32":
        return None
    return getattr(ctypes.CDLL(None, use_errno=True), name, None)


def file_system(path: str | os.PathLike[str]) -> str:
    """Return the type of the file system that holds `path`, such as "ext4", or "" if it is unknown."""
    if IS_WINDOWS:  # where psutil asks every drive, which can take long, and no decision depends on the answer
        return ""
    import psutil

    try:
        mounts = psutil.disk_partitions(all=True)
    except OSError:  # a sandbox without /proc
        return ""
    real = Path(os.path.realpath(path))
    kinds: dict[str, str] = {each.mountpoint: each.fstype for each in mounts}  # a later mount hides an earlier one
    return next((kinds[str(each)] for each in (real, *real.parents) if str(each) in kinds), "")


def boot_id() -> str:
    """Return an id that changes whenever the machine boots, or "" if there is none."""
    return _read_proc("sys/kernel/random/boot_id").decode("ascii", "replace").strip()


def boot_mark() -> str:
    """Return a text that changes whenever the machine boots.  Without a boot id, it also changes with the clock."""
    if found := boot_id():
        return found
    import psutil

    return str(round(psutil.boot_time(), -1))  # on Windows it varies by a second


def command_line() -> list[bytes]:
    """Return the interpreter's arguments.  psutil and `sys.orig_argv` decode them, which in Big5 changes some bytes."""
    return _read_proc("self/cmdline").split(b"\0")[1:-1] or [os.fsencode(each) for each in sys.orig_argv[1:]]


def patched_by_gevent(module: str) -> bool:
    """Return whether gevent has monkey-patched a module of the standard library."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched(module))


def user() -> str:
    """Return how a message names the user of this process, such as "uid 1000"."""
    if sys.platform == "win32":
        with contextlib.suppress(ImportError, OSError):  # the environment has no name
            return getpass.getuser()
        return "unknown"
    return f"uid {os.geteuid()}"


def own_memory() -> int | None:
    """Return the bytes that this process has in memory without its mapped files.  Only Linux tells."""
    import psutil

    with contextlib.suppress(psutil.Error, OSError):
        if psutil.LINUX:
            memory = psutil.Process().memory_info()
            return int(memory.rss - memory.shared)
    return None


def is_paused(pid: int) -> bool:
    """Return whether a process is known to be stopped by a signal or a debugger."""
    import psutil

    try:
        return psutil.Process(pid).status() in (psutil.STATUS_STOPPED, psutil.STATUS_TRACING_STOP)
    except (psutil.Error, OSError, ValueError):
        return False


def locked_bytes(inode: int) -> list[int]:
    """Return where the locks on a file begin.  Only Linux tells, and only of the processes that this one can see."""
    ends = (line.split()[-3:] for line in _read_proc("locks").splitlines())  # device:inode, first byte, last byte
    return [int(first) for file, first, _ in ends if file.endswith(b":%d" % inode)]


def address_space_limit() -> int | None:
    """Return how many bytes this process may map, or None if there is no limit."""
    return _soft_limit("RLIMIT_AS")


def open_files_limit() -> int | None:
    """Return how many files and sockets this process may have open, or None if there is no limit."""
    return _soft_limit("RLIMIT_NOFILE")


def raise_open_files_limit() -> None:
    """Raise the soft limit of open files as far as the system allows.  Raises OSError or ValueError."""
    if sys.platform == "win32":
        return
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    # macOS has no hard limit, and yet refuses a soft one above OPEN_MAX.
    wanted = max(soft, 10240) if hard == resource.RLIM_INFINITY else hard
    if soft not in (wanted, resource.RLIM_INFINITY):
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def _soft_limit(name: str) -> int | None:
    if sys.platform == "win32":
        return None
    import resource

    soft, _ = resource.getrlimit(getattr(resource, name))
    return None if soft == resource.RLIM_INFINITY else soft


def _read_proc(name: str) -> bytes:
    with contextlib.suppress(OSError):
        return (PROC / name).read_bytes()
    return b""
