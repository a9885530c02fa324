"""Checks a data directory without opening its store."""

from __future__ import annotations

import os
import shlex
import time
from collections.abc import Iterator
from pathlib import Path

from crdtsync.config import MIB, Config
from crdtsync.doctor.findings import ERROR, OK, WARNING, Finding, from_error
from crdtsync.errors import ConfigError, CrdtsyncError
from crdtsync.storage.directory import JOURNAL, LOCK, MARKER, TABLE, check_marker, check_path
from crdtsync.storage.table.lmdb_kv import ROOM_FOR_ERRORS
from crdtsync.support.portable import file_system, locks
from crdtsync.support.portable.files import free_bytes, free_inodes, is_mounted_read_only
from crdtsync.support.portable.host import is_paused, user

LOW_SPACE = 1024 * MIB
LOW_INODES = 100
FUTURE_SECONDS = 60.0  # a file that is this much newer than the clock shows that the clock went back
VOLATILE = {
    "tmpfs": "is in memory and is lost at a reboot",
    "ramfs": "is in memory and is lost at a reboot",
    "overlay": "is usually a container's own layer, which is deleted with the container",
}
REMOTE = ("nfs", "cifs", "smb", "9p", "ceph", "virtiofs", "fuse", "lustre", "afs")  # prefixes of type names
ACCESS_FIX = "Run crdtsync as the user that owns the directory, or give it to this user with `chown -R`."


def has_store(directory: Path) -> bool:
    """Return whether the directory has a store's marker."""
    return os.path.exists(directory / MARKER)


def is_locked(directory: Path) -> bool:
    """Return whether a process has the store open. Raises OSError."""
    try:
        return locks.is_locked(directory / LOCK)
    except (FileNotFoundError, NotADirectoryError):
        return False


def explain_silence(directory: Path, reason: str) -> Finding | None:
    """Return a finding if a process holds a directory whose admin socket did not answer, for the given reason."""
    try:
        if not is_locked(directory):
            return None
        pid = int((directory / LOCK).read_bytes())
    except (OSError, ValueError):
        return None
    if is_paused(pid):
        message = f"The node in {directory} is paused: its process (pid {pid}) was stopped by a signal or a debugger."
        return Finding(ERROR, "node", message, f"Resume it with `kill -CONT {pid}`.")
    message = f"A process (pid {pid}) has {directory} open but does not answer. {reason}"
    return Finding(ERROR, "node", message, "Check its log, its disk and the machine's load. If it hangs, restart it.")


def check_directory(directory: Path, config: Config) -> Iterator[Finding]:
    """Yield findings about a data directory, or about the place where it would be created."""
    try:
        check_path(directory)
    except ConfigError as error:
        yield from_error("directory", error, "Choose another path.")
        return
    existing = next(place for place in (directory, *directory.absolute().parents) if os.path.lexists(place))
    if not os.path.isdir(existing):
        yield Finding(ERROR, "directory", f"{existing} is not a directory.", "Choose another path, or remove it.")
        return
    try:
        yield _content(directory)
        yield from _permissions(existing, directory)
        yield from _clock(directory)
        yield _file_system(existing)
        free, inodes = free_bytes(existing), free_inodes(existing)
    except (CrdtsyncError, OSError) as error:
        yield from_error("directory", error, ACCESS_FIX if isinstance(error, OSError) else "Use an empty directory.")
        return
    if inodes is not None and inodes < LOW_INODES:
        message = f"The file system of {directory} has only {inodes} free inodes."
        yield Finding(ERROR, "disk-space", message, "Delete files on it; `df -i` shows the count.")
    yield check_space(str(directory), free, config)


def check_space(where: str, free: int, config: Config) -> Finding:
    """Judge the free bytes on a store's disk. It must hold the current WAL segment, the next one and a checkpoint."""
    message, fix = f"The disk of {where} has {free / MIB:,.0f} MiB free", "Free some space, or enlarge the volume."
    if free < 2 * config.segment_bytes + ROOM_FOR_ERRORS:
        return Finding(ERROR, "disk-space", f"{message}, so writes are about to fail.", fix)
    if free < LOW_SPACE:
        return Finding(WARNING, "disk-space", f"{message}.", fix)
    return Finding(OK, "disk-space", f"{message}.")


def _content(directory: Path) -> Finding:
    if not directory.exists():
        return Finding(OK, "directory", f"{directory} does not exist yet; a new store will be created.")
    if not check_marker(directory):
        return Finding(OK, "directory", f"{directory} is empty; a new store will be created.")
    verify = f"`crdtsync check {shlex.quote(str(directory))}` verifies its data while the node is stopped"
    return Finding(OK, "directory", f"{directory} holds a store; {verify}.")


def _permissions(existing: Path, directory: Path) -> Iterator[Finding]:
    if is_mounted_read_only(existing):
        yield Finding(ERROR, "permissions", f"{existing} is on a read-only file system.", "Mount it read-write.")
        return
    journal = directory / JOURNAL
    places = [existing, directory / LOCK, directory / TABLE, directory / f"{TABLE}-lock", journal]
    places += sorted(journal.iterdir()) if os.access(journal, os.R_OK | os.X_OK) else []
    for place in places:
        needed = os.W_OK | (os.X_OK if place.is_dir() else 0) | (os.R_OK if place.is_relative_to(directory) else 0)
        if not os.access(place, needed) and place.exists():
            owner = f"uid {place.stat().st_uid}, mode {place.stat().st_mode & 0o777:03o}"
            yield Finding(ERROR, "permissions", f"This user ({user()}) cannot use {place} ({owner}).", ACCESS_FIX)
            return
    yield Finding(OK, "permissions", f"This user ({user()}) can write to {existing}.")


def _clock(directory: Path) -> Iterator[Finding]:
    if (directory / TABLE).exists() and (ahead := (directory / TABLE).stat().st_mtime - time.time()) > FUTURE_SECONDS:
        message = f"The store was last written {ahead:,.0f} s in the future, so the clock is or was wrong."
        yield Finding(WARNING, "clock", message, "Check time synchronization (NTP) on this machine.")


def _file_system(place: Path) -> Finding:
    kind = file_system(place)
    if kind in VOLATILE:
        return Finding(
            WARNING, "file-system", f"{place} is on {kind}, which {VOLATILE[kind]}.", "Use a persistent volume."
        )
    if kind.startswith(REMOTE):
        message = f"{place} is on {kind}, where LMDB cannot rely on file locks and memory maps."
        return Finding(WARNING, "file-system", message, "Use a local disk or a block volume, with ext4 or XFS.")
    return Finding(OK, "file-system", f"{place} is on {kind or 'a file system of unknown type'}.")
