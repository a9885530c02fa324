"""Decides whether LMDB can safely open the row table, using a shutdown marker and LMDB's verifier.

LMDB trusts its pages, and crashes the process on a page that something else has overwritten. Verification reads
the entire file, so a marker file beside the table records when it can be skipped:

- the file is exactly as a clean close left it, or
- the process died but the machine kept running, and this has happened only once. If the table itself is what kills the
  process, the second restart detects that.
"""

from __future__ import annotations

import contextlib
import logging
import os
import zlib
from pathlib import Path

import lmdb
import msgspec

from crdtsync.errors import StoreDamaged
from crdtsync.storage.integrity.quick_verify import is_intact
from crdtsync.storage.table.blocks import PACKED, Correct, block_problem
from crdtsync.storage.table.flipped_bits import corrected
from crdtsync.storage.wal.mmap_disk import chown_to_parent
from crdtsync.support.portable import boot_id
from crdtsync.support.portable.files import error_of_lmdb, open_private

log = logging.getLogger("crdtsync.storage")
STATE_FILE, STATE_FILE_TEMP = "table.state", "table.new"
HEAD = 16 * 1024  # the marker has a checksum of this many leading bytes of the table: LMDB's meta pages


class ShutdownMarker(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the marker file. If `closed` is false, the table is open or its process has died."""

    closed: bool
    boot: str = ""  # the machine's boot id; empty if unknown
    inode: int = 0  # inode of the open file, because a copy made while it was open may be torn
    crashes: int = 0  # earlier processes that died with the table open, since it was last closed or verified
    size: int = 0  # of the closed file: size in bytes, modification time in ns, and checksum of its head
    modified: int = 0
    head: int = 0


def find_problem(table: Path, when: str) -> tuple[bool, str]:
    """Return whether the table was verified, and its first problem or "". `when` is the setting verify_on_open."""
    if when == "never" or not table.exists() or not table.stat().st_size:
        return False, ""
    if when == "unclean" and _can_skip_verification(table):
        return False, ""
    log.info("%s: verifying %d bytes, because it was not closed cleanly", table, table.stat().st_size)
    return True, first_problem(table)


def first_problem(table: Path) -> str:
    """Return the first problem in the table's pages or blocks, or "" if there is none that readers cannot correct."""
    found = page_problems(table) or _block_problems(table, corrected)
    return found[0] if found else ""


def problems(table: Path) -> list[str]:
    """Return the problems in the table's pages or, if those are intact, in its blocks. Safe on a corrupt file."""
    if found := page_problems(table):
        return found
    flipped = _block_problems(table, bytes)
    advice = "because of one flipped bit, which a start with verify_on_open=always corrects"
    return flipped and (_block_problems(table, corrected) or [f"{problem} {advice}" for problem in flipped])


def _block_problems(table: Path, correct: Correct) -> list[str]:
    found = []
    try:
        with lmdb.open(str(table), subdir=False, readonly=True, lock=False, max_dbs=len(PACKED), map_size=1) as env:
            for name in PACKED.values():
                with contextlib.suppress(lmdb.NotFoundError):
                    database = env.open_db(name.encode(), create=False)
                    with env.begin() as txn:
                        if problem := block_problem(txn, database, correct):
                            found.append(f"{name}: {problem}")
    except lmdb.Error as error:
        if (cause := error_of_lmdb(error, table)) is not None:  # the system's fault, which must not lead to a salvage
            raise cause from error
        found.append(f"its blocks cannot be read: {error}")
    return found


def page_problems(table: Path) -> list[str]:
    """Return all structural problems that LMDB's verifier finds. The verifier is safe to run on a corrupt file."""
    if is_intact(table):
        return []
    from lmdb import verify

    try:
        return [str(problem) for problem in verify.verify(str(table), subdir=False)]  # type: ignore[no-untyped-call]
    except OSError:
        raise
    except Exception as error:  # a VerifyError, or any other exception that a corrupt file provokes
        return [f"the verifier failed: {error}"]


def refuse(table: Path, problem: str) -> StoreDamaged:
    """Return the error to raise for a corrupt table."""
    danger = "lose rows" if problem.startswith(tuple(PACKED.values())) else "crash LMDB"
    return StoreDamaged(f"{table} is corrupt, and opening it would {danger}: {problem}.")


def _can_skip_verification(table: Path) -> bool:
    marker = read_marker(table)
    if marker is None:
        return False
    if marker.closed:
        return marker == _closed_marker(table)
    return bool(marker.boot) and marker == ShutdownMarker(closed=False, boot=boot_id(), inode=table.stat().st_ino)


def read_marker(table: Path) -> ShutdownMarker | None:
    """Return the table's shutdown marker, or None if it is missing or unreadable."""
    try:
        return msgspec.json.decode((table.parent / STATE_FILE).read_bytes(), type=ShutdownMarker)
    except (OSError, msgspec.MsgspecError, UnicodeDecodeError):
        return None


def mark_open(table: Path, verified: bool) -> None:
    """Record that the table is being opened."""
    before = read_marker(table)
    crashes = 0 if verified or before is None or before.closed else before.crashes + 1
    _write(table, ShutdownMarker(closed=False, boot=boot_id(), inode=table.stat().st_ino, crashes=crashes))


def mark_closed(table: Path) -> None:
    """Record that the table was closed cleanly, unless it is distrusted."""
    with contextlib.suppress(OSError):  # without the marker, the next open assumes that the process was killed
        if (table.parent / STATE_FILE).exists():
            _write(table, _closed_marker(table))


def distrust(table: Path) -> None:
    """Make the next open verify the table, however it is closed."""
    with contextlib.suppress(OSError):
        (table.parent / STATE_FILE).unlink()


def _closed_marker(table: Path) -> ShutdownMarker:
    with open(table, "rb") as file:
        stat, head = os.fstat(file.fileno()), file.read(HEAD)
    return ShutdownMarker(closed=True, size=stat.st_size, modified=stat.st_mtime_ns, head=zlib.crc32(head))


def _write(table: Path, marker: ShutdownMarker) -> None:
    """Replace the marker by rename. It is not synced: a lost or outdated marker only causes a verification."""
    target = table.parent / STATE_FILE
    try:
        temporary = target.with_name(STATE_FILE_TEMP)
        with open_private(temporary) as file:
            file.write(msgspec.json.encode(marker))
        chown_to_parent(temporary)
        os.replace(temporary, target)
    except OSError as error:
        log.warning("%s cannot be written, so the next start verifies the table: %s", target, error)
        with contextlib.suppress(OSError):
            target.unlink()
