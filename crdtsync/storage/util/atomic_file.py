"""Atomic file creation: data is written to a `.partial` file beside the target, which is renamed when complete."""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

from crdtsync.errors import FileThere
from crdtsync.storage.wal.mmap_disk import full_disk
from crdtsync.support.portable import sync_directory, sync_file
from crdtsync.support.portable.files import open_file

Write = Callable[[BinaryIO], object]


def write_atomically(
    target: Path, force: bool, write: Write, check: Callable[[Path], None] = lambda partial: None
) -> None:
    """Create `target` atomically, durably and closed to other users, with the content that `write` produces.

    `check` is called with the complete file under its temporary name, and may reject it by raising. Raises FileThere
    (unless `force` is set), DiskFull, OSError.
    """
    partial = target.with_name(f"{target.name}.{secrets.token_hex(4)}.partial")
    try:
        with opened(partial, target, flags=os.O_EXCL) as file:
            write(file)
        check(partial)
        rename_into_place(partial, target, force)
    finally:
        with contextlib.suppress(FileNotFoundError):
            partial.unlink()
    sync_directory(target.parent)


@contextlib.contextmanager
def opened(partial: Path, target: Path, rights: int = 0o600, flags: int = 0) -> Iterator[BinaryIO]:
    """Open the temporary file for `target`, and fsync it when the block ends without an error."""
    check_folder(target)
    with full_disk(str(target)):
        fd = open_file(partial, os.O_RDWR | os.O_CREAT | flags, rights, follows_links=False)
        with open(fd, "r+b") as file:
            yield file
            file.flush()
            sync_file(fd)


def check_folder(target: Path) -> None:
    """Raise FileNotFoundError if the parent directory of `target` does not exist."""
    if not target.parent.is_dir():
        raise FileNotFoundError(errno.ENOENT, "There is no such folder", str(target.parent))


def check_free(target: Path, force: bool) -> None:
    """Raise FileThere if `target` exists, unless it is a regular file and `force` is set."""
    if target.exists() and not target.is_file():  # never replace a directory, device or pipe
        kind = "a directory" if target.is_dir() else "not a regular file"
        raise FileThere(f"{target} is {kind}.", hint="Choose another path.")
    if os.path.lexists(target) and not force:
        raise FileThere(f"{target} is there already.")


def rename_into_place(partial: Path, target: Path, force: bool) -> None:
    """Give the complete file its final name. Without `force`, a file created there meanwhile is not overwritten."""
    if force:
        os.replace(partial, target)
        return
    try:
        os.link(partial, target)
    except FileExistsError:
        raise FileThere(f"{target} is there already.") from None
    except OSError:  # the file system has no hard links
        check_free(target, force)
        os.replace(partial, target)
