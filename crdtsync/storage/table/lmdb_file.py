"""Opening an LMDB file: its options, the checks that precede it, and the errors for its failures.

LMDB's `writemap` mode would save the copies of dirty pages, but turns a full disk into a SIGBUS. Under `ulimit -v`, the
map starts at a quarter of the limit, and grows with the table.
"""

from __future__ import annotations

import contextlib
import errno
import os
import struct
from pathlib import Path

import lmdb

from crdtsync.errors import DiskFull, StoreDamaged, StoreUnavailable
from crdtsync.storage.integrity.clean_shutdown import page_problems
from crdtsync.storage.table.blocks import BadBlock
from crdtsync.storage.wal.disk import NO_ROOM
from crdtsync.support.portable.files import MAPPING_TAKES_DISK_SPACE, error_of_lmdb

DATABASES = 16
READERS = 512
SYSTEM_HINTS = {
    errno.ENOMEM: "The whole table must fit in the process's address space: raise its limit (ulimit -v).",
    errno.ENOLCK: "Use a local file system, or one with working file locks.",
    errno.ENODEV: "Use a file system that supports memory-mapped files.",
    errno.EMFILE: "Raise the limit on open files (ulimit -n).",
}
SALVAGE_HINT = "Stop the node. Recover from a peer or a backup, or start it once with accept_damage."
META = struct.Struct("<IIQQ")  # magic, version, address, map size: what follows the page header of a meta page
NUMBER = struct.Struct("<Q")
MAGIC = 0xBEEFC0DE
# LMDB major version -> (bytes of a page header, data version).  New files use 0.  Files of version 1 were created by
# crdtsync 0.1.0 under LMDB_DEFAULT_LIB_VERSION=1; they work, but cannot be salvaged.
FORMATS = {0: (16, 1), 1: (24, 3)}
META_PAGE_BYTES = 24 + 24 + 112  # the used part of a meta page, with the larger header
PAGE_SIZES = frozenset(1 << n for n in range(9, 17))
PAGE_SIZE, LAST_PAGE, TXNID = 24, 24 + 96, 24 + 104  # offsets after the page header


def open_environment(path: str, map_bytes: int, is_read_only: bool = False) -> lmdb.Environment:
    """Open or create a table file.  Every option that affects the file's content is explicit."""
    engine = 0
    with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
        engine = _engine_of(file.read(META_PAGE_BYTES)) or 0
    return lmdb.open(
        path, subdir=False, map_size=map_bytes, max_dbs=DATABASES, max_readers=READERS, mode=0o600,
        metasync=True, sync=True, writemap=False, readahead=False, readonly=is_read_only,
        meminit=True,  # otherwise the unused parts of pages carry the host program's heap into the file
        lib_version=engine,  # otherwise LMDB_DEFAULT_LIB_VERSION chooses the format of a new file
    )  # fmt: skip


def _engine_of(meta_page: bytes) -> int | None:
    """Return the LMDB major version that wrote a meta page, or None if it is not a meta page."""
    for engine, (header, version) in FORMATS.items():
        if len(meta_page) == META_PAGE_BYTES and META.unpack_from(meta_page, header)[:2] == (MAGIC, version):
            return engine
    return None


def system_fault(path: str, error: lmdb.Error) -> DiskFull | StoreUnavailable | None:
    """Return the error to raise if the system or a limit kept LMDB from opening a table, or None if its content did."""
    if (cause := error_of_lmdb(error, path)) is not None:
        if cause.errno in NO_ROOM:
            return DiskFull(f"There is no room for the row table {path} ({error}).")
        return StoreUnavailable(f"LMDB cannot open {path}: {cause.strerror}.", hint=SYSTEM_HINTS.get(cause.errno or 0))
    if isinstance(error, lmdb.ReadersFullError | lmdb.TlsFullError):
        return StoreUnavailable(f"LMDB cannot open {path}: {error}.")
    return None


def unreadable(path: str, error: lmdb.Error) -> StoreDamaged:
    """Return the error to raise when LMDB finds inconsistent pages."""
    hint = "Run `crdtsync check DIR`, and recover from a peer or a backup: the table cannot be trusted."
    return StoreDamaged(f"LMDB cannot read {path}: {error}.", hint=SALVAGE_HINT if type(error) is BadBlock else hint)


def check_file(path: str) -> None:
    """Reject a file that is not an LMDB file or is truncated. LMDB would map it and crash with SIGBUS."""
    if not os.path.exists(path) or os.path.getsize(path) == 0:
        return
    size, (_, needed) = os.path.getsize(path), max(_lengths(path))
    if size < needed:
        _extend(path, size, needed)


def cut_unused_end(path: str) -> None:
    """Shorten a closed file to its pages, if the system has made it as long as its mapping."""
    if MAPPING_TAKES_DISK_SPACE:
        with contextlib.suppress(OSError, StoreDamaged):  # a longer file is valid too
            if (needed := max(length for _, length in _lengths(path))) < os.path.getsize(path):
                os.truncate(path, needed)


def _lengths(path: str) -> list[tuple[int, int]]:
    """Return the transaction id of each meta page, with the bytes that its pages need. Raises StoreDamaged."""
    with open(path, "rb") as file:
        first = file.read(META_PAGE_BYTES)
        if len(first) < META_PAGE_BYTES:
            raise StoreDamaged(f"{path} is truncated after {len(first)} bytes.")
        engine = _engine_of(first)
        header, _ = FORMATS[engine or 0]
        page = int.from_bytes(first[header + PAGE_SIZE : header + PAGE_SIZE + 4], "little")
        if engine is None or page not in PAGE_SIZES:
            raise StoreDamaged(f"{path} does not start with an LMDB meta page.")
        file.seek(page)
        second = file.read(META_PAGE_BYTES)
    metas = [meta[header:] for meta in (first, second) if len(meta) == len(first)]
    return [(NUMBER.unpack_from(meta, TXNID)[0], (NUMBER.unpack_from(meta, LAST_PAGE)[0] + 1) * page) for meta in metas]


def check_access(path: str) -> None:
    """Raise PermissionError if the table or lock file is not writable. LMDB's own error looks like corruption."""
    for file in (path, f"{path}-lock"):
        if os.path.exists(file):
            os.close(os.open(file, os.O_RDWR))


def _extend(path: str, size: int, needed: int) -> None:
    """Extend a short file if only unused trailing pages are missing, which LMDB allows. Else raise StoreDamaged."""
    problems = page_problems(Path(path))
    if problems:
        raise StoreDamaged(f"{path} has {size} bytes where its pages need {needed}: {problems[0]}.")
    os.truncate(path, needed)
