"""The position file of an import or export: a small, atomically replaced file from which a later run resumes."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import TypeVar

import msgspec

from crdtsync.errors import FileInUse, InvalidValue
from crdtsync.files.dump.receipts import Claim, Tally
from crdtsync.files.table import Mark
from crdtsync.storage.util.atomic_file import check_folder
from crdtsync.support import portable
from crdtsync.support.portable import locks
from crdtsync.support.portable.files import open_private

P = TypeVar("P", bound=msgspec.Struct)


class ImportPosition(msgspec.Struct, forbid_unknown_fields=True):
    """How much of a file has been imported and is durable on the node."""

    node: str  # another node may not have received all batches yet
    bucket: str
    batch_objects: int
    batch_bytes: int
    line: int = 0  # lines completed
    end: int = 0  # bytes completed
    length: int = 0  # size in bytes of the last completed row
    crc: int = 0  # CRC-32 of that row, to recognize the file
    start: int | None = None  # `checksum` of the completed part; None in files from older versions
    reading: str = ""  # a digest of what else decides the objects of a table; see `import_.reading_of`
    receipt: Claim | None = None  # from the first amount on
    tally: Tally = msgspec.field(default_factory=Tally)  # the amounts completed
    # Releases up to 0.7.0 had no receipts, and sent each batch under the request id ID-BATCH-PIECE.
    id: str = ""
    batch: int = 0
    ahead: int = 0

    @property
    def mark(self) -> Mark | None:
        """The last completed row."""
        return Mark(self.line, self.end, self.length, self.crc, self.start) if self.end else None


class ExportPosition(msgspec.Struct, forbid_unknown_fields=True):
    """How much of an export is in NAME.partial."""

    prefix: str
    bucket: str
    format: str
    node: str = ""
    end: int = 0  # bytes completed
    cursor: str = ""
    objects: int = 0
    done: bool = False  # all data is written; only the rename remains


@contextlib.contextmanager
def exclusive_use(path: Path) -> Iterator[None]:
    """Lock `path` against concurrent runs, which would resume from the same position. Raises FileInUse.

    The lock is on a separate file, because `path` itself gets replaced. The kernel releases it however the run ends.
    """
    lock_path = path.with_name(f"{path.name}.lock")
    check_folder(lock_path)
    with open_private(lock_path, appends=True) as lock:
        try:
            locks.lock(lock.fileno())
            ours = os.path.samestat(os.fstat(lock.fileno()), lock_path.stat())
        except (BlockingIOError, FileNotFoundError):
            ours = False
        if not ours:  # locked, or unlinked between our open and flock by a run that has just ended
            raise FileInUse(f"{path} is in use by another import or export.")
        try:
            yield
        finally:
            lock_path.unlink(missing_ok=True)


def load(path: Path, kind: type[P]) -> P | None:
    """Read a position file, or return None if it does not exist. Raises InvalidValue."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except FileNotFoundError:
        return None
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidValue(
            f"{path} is not a position file for this command: {error}.", hint="Pass another --resume file."
        ) from None


def save(path: Path, position: msgspec.Struct) -> None:
    """Replace the position file atomically: a crash leaves either the old position or the new one."""
    new = path.with_name(path.name + ".new")
    with open_private(new) as file:
        file.write(msgspec.json.encode(position) + b"\n")
        file.flush()
        portable.sync_file(file.fileno())
    new.replace(path)
