"""Export files, which get their final name only when complete and can be resumed after an interruption."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO

from crdtsync.errors import FileThere, InvalidValue
from crdtsync.files.dump.checkpoint import ExportPosition
from crdtsync.storage.util.atomic_file import Write, opened, rename_into_place, write_atomically
from crdtsync.storage.wal.mmap_disk import sync_directory
from crdtsync.support.portable.files import set_mode


def is_stream(target: Path) -> bool:
    """Return whether `target` is a device, pipe or similar, which is written directly instead of being replaced."""
    return target.exists() and not target.is_file()


def partial_of(target: Path) -> Path:
    """Return the path that holds a resumable export until it is complete."""
    return target.with_name(f"{target.name}.partial")


def write_export(target: Path, force: bool, write: Write) -> None:
    """Call `write` on a temporary file, then rename it to `target`. If `write` raises, the file is removed.

    Raises FileThere if `target` exists and `force` is not set, DiskFull or OSError.
    """
    write_atomically(target, force, preserving_mode(target, write))


def resume_export(
    target: Path, force: bool, position: ExportPosition, resuming: bool, save: Callable[[ExportPosition], None],
    write: Write,
) -> None:  # fmt: skip
    """Like `write_export`, but continue from `position`, and keep the partial file if `write` raises.

    Raises FileThere without `force`, InvalidValue if the partial file is shorter than `position` records, or DiskFull.
    """
    partial = partial_of(target)
    if not resuming and not force and os.path.lexists(partial):
        raise FileThere(f"{partial} already exists, from a different export.", hint="Remove it, or pass --force.")
    if not position.done:
        save(position)  # save first, so that a partial file always has a position file
        with opened(partial, target) as file:
            if file.seek(0, os.SEEK_END) < position.end:
                raise InvalidValue(
                    f"{partial} is shorter than the position file records.", hint="Remove both files and export again."
                )
            file.seek(position.end)
            file.truncate()
            preserving_mode(target, write)(file)
        position.done = True
        save(position)
    if partial.exists():  # otherwise an earlier run renamed it and left only the position file
        if target.exists() and target.samefile(partial):
            partial.unlink()
        else:
            rename_into_place(partial, target, force)
            with contextlib.suppress(FileNotFoundError):
                partial.unlink()
    sync_directory(target.parent)


def preserving_mode(target: Path, write: Write) -> Write:
    """Wrap `write` so that the new file gets the permissions of the file it replaces."""

    def write_with_mode(file: BinaryIO) -> object:
        if target.is_file():
            set_mode(file.fileno(), target.stat().st_mode & 0o777)
        return write(file)

    return write_with_mode
