"""Where the tables are.  The library reads and writes their logs, and a `Storage` their data files."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Protocol

import pyarrow as pa
from deltalake.exceptions import DeltaError

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.delta.settings import DeltaSettings
from crdtsync.support.portable.files import make_private_folder, open_private
from crdtsync.support.portable.syncs import sync_path

LOG = "_delta_log"
REASON_LENGTH_MAX = 400


class Storage(Protocol):
    """Paths are relative to it.  Its methods raise OSError."""

    root: str
    options: dict[str, str] | None  # for the library
    renames_folders: bool  # at once

    def names(self, folder: str) -> list[str]:
        """What is in a folder.  Empty if that does not exist."""

    def files(self, folder: str, name: str) -> list[str]:
        """The file of this name in a folder, or all files below it if it is a folder too.  Relative to `folder`."""

    def open(self, path: str) -> Any:
        """A binary file, for reading.  The caller closes it."""

    def prepare(self, table: str) -> None:
        """Make the folders of a new table, which the library would open to other users."""

    def put(self, path: str, content: Any) -> None:
        """Write a new file durably, from a buffer of Arrow."""

    def remove(self, folder: str, names: Sequence[str]) -> None:
        """Delete these files and folders of a folder, and that too if it is empty then."""

    def transfer(self, table: str, name: str) -> None:
        """Give a table's files another folder, durably.  Unless it `renames_folders`, they stay in the old one too."""

    def sync_commit(self, table: str, version: int) -> None:
        """Make a commit that the library has written outlast a power cut."""

    def stamp(self, table: str) -> object:
        """Costs nothing, and changes with most commits.  None if there is no such thing."""

    def obstacle(self) -> str:
        """Why no table could be written, if that shows without a write."""


def storage_of(settings: DeltaSettings, folder: Path) -> Storage:
    if settings.is_on_s3:
        from crdtsync.hub.connectors.delta.bucket import Bucket  # boto3 is slow to load

        return Bucket(settings)
    return Folder(folder / os.path.expanduser(settings.path))


def folder_name(resource: str) -> str:
    """A table's name can have characters that a path or a URL cannot."""
    return re.sub(r"^\.|[^\w.-]", "_", resource)


@contextmanager
def reporting(storage: Storage) -> Iterator[None]:
    """Turns the failures of the storage and of the libraries into Unavailable."""
    try:
        yield
    except (OSError, DeltaError, pa.ArrowInvalid) as error:
        reason = " ".join(re.sub(r"\x1b\[[\d;]*m|↳", "", str(error)).split())[:REASON_LENGTH_MAX].rstrip(".")
        advice = "the bucket, its region and the keys" if storage.options else "the folder and its permissions"
        raise Unavailable(f"Cannot use {storage.root}: {reason}. Check {advice}.") from error


class Folder:
    options: dict[str, str] | None = None
    renames_folders = True

    def __init__(self, path: Path) -> None:
        self._path, self.root = path, os.path.abspath(path)

    def names(self, folder: str) -> list[str]:
        try:
            return sorted(os.listdir(self._path / folder))
        except FileNotFoundError:
            return []

    def files(self, folder: str, name: str) -> list[str]:
        top = self._path / folder / name
        return [path.relative_to(top.parent).as_posix() for path in (top, *top.rglob("*")) if path.is_file()]

    def open(self, path: str) -> Any:
        return pa.OSFile(str(self._path / path))

    def prepare(self, table: str) -> None:
        make_private_folder(self._path / table / LOG)

    def put(self, path: str, content: Any) -> None:
        folder = (self._path / path).parent
        with open_private(self._path / path, readers_of=folder / LOG) as file:
            file.write(content)
        _sync(self._path / path, folder)

    def remove(self, folder: str, names: Sequence[str]) -> None:
        for path in (self._path / folder / name for name in names):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)
        _sync(self._path / folder)
        if not self.names(folder):
            (self._path / folder).rmdir()

    def transfer(self, table: str, name: str) -> None:
        (self._path / table).rename(self._path / name)
        _sync(self._path)

    def sync_commit(self, table: str, version: int) -> None:
        log = self._path / table / LOG
        _sync(log / f"{version:020}.json", log, *([] if version else [log.parent, self._path, self._path.parent]))

    def stamp(self, table: str) -> object:
        try:
            found = (self._path / table / LOG).stat()
        except FileNotFoundError:
            return None
        return found.st_ino, found.st_mtime_ns

    def obstacle(self) -> str:
        nearest = next(path for path in (self._path, *self._path.parents) if path.exists())
        is_usable = nearest.is_dir() and os.access(nearest, os.W_OK | os.X_OK)
        return "" if is_usable else f"{nearest} is not a folder that this user can write to."


def _sync(*paths: Path) -> None:
    for path in paths:
        sync_path(path)
