"""Where an import or export stands: a small file beside the data, replaced whole, that a later run goes on from."""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path
from typing import TypeVar

import msgspec

from crdtsync.errors import FileInUse, InvalidValue
from crdtsync.storage.util.atomic_file import check_folder

P = TypeVar("P", bound=msgspec.Struct)


class ImportPosition(msgspec.Struct, forbid_unknown_fields=True):
    """What of a file has been written, and is on the node's disk."""

    id: str  # of this import: with a batch's number it makes the batch's request id
    node: str  # the node that knows those request ids
    bucket: str
    batch_objects: int  # how the file is cut into batches: the same in every run
    batch_bytes: int
    batch: int = 0  # batches that are done
    line: int = 0  # lines that are done
    end: int = 0  # bytes of the file that are done
    length: int = 0  # bytes of the last of these lines
    crc: int = 0  # and their checksum: it is the same file
    start: int | None = None  # `checksum` of all that is done; older versions did not keep it
    ahead: int = 0  # bytes up to the end of a batch that may have been written since, though the file had no more


class ExportPosition(msgspec.Struct, forbid_unknown_fields=True):
    """What of an export is in NAME.partial."""

    prefix: str
    bucket: str
    format: str
    node: str = ""
    end: int = 0  # bytes of the file that are done
    cursor: str = ""
    objects: int = 0
    done: bool = False  # all of it; only the name was still to be given


@contextlib.contextmanager
def alone(path: Path) -> Iterator[None]:
    """Keep other runs away from a file: they would both go on from one place.  Raises FileInUse.

    The lock is on a file beside it, as the file itself is replaced; the kernel lets go of it however a run ends.
    """
    beside = path.with_name(f"{path.name}.lock")
    check_folder(beside)
    with beside.open("ab") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            ours = os.path.samestat(os.fstat(lock.fileno()), beside.stat())
        except (BlockingIOError, FileNotFoundError):
            ours = False
        if not ours:  # held, or removed between our opening it and our lock: that run has only just ended
            raise FileInUse(f"{path} is in use by another import or export.")
        try:
            yield
        finally:
            beside.unlink(missing_ok=True)


def load(path: Path, kind: type[P]) -> P | None:
    """The position in a file; None when there is no such file.  Raises InvalidValue."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except FileNotFoundError:
        return None
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidValue(f"{path} is not the position of such a run: {error}.", hint="Name another file.") from None


def save(path: Path, position: msgspec.Struct) -> None:
    """Replace the file, so that a crash leaves the old position or the new one."""
    new = path.with_name(path.name + ".new")
    with new.open("wb") as file:
        file.write(msgspec.json.encode(position) + b"\n")
        file.flush()
        os.fsync(file.fileno())
    new.replace(path)
