"""A folder of Parquet files with a manifest, changed atomically.

A change writes its files under hidden names, which Spark and pyarrow ignore.  It is committed when the next manifest
appears as `.commit`.  Then the files are renamed, and `.commit` becomes `_manifest.json`.  After a crash the next user
of the folder finishes a committed change, and discards any other.

Encrypted files are encrypted as they are written, also under their hidden names.  The manifest is not: it has the
names and types of columns, and the checksums of the files as they are stored.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Annotated, Any, BinaryIO, Literal

import msgspec
import pyarrow.parquet as pq
from msgspec import Meta, Struct

from crdtsync.encryption import SUFFIX, Keys, encrypting, whole_plaintext
from crdtsync.errors import CannotDecrypt
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.files import calendars
from crdtsync.hub.connectors.files.columns import arrow_schema
from crdtsync.hub.kit.waiting import looks
from crdtsync.support.portable.files import make_private_folder, open_private
from crdtsync.support.portable.locks import DirectoryLock
from crdtsync.support.portable.syncs import sync_path

MANIFEST, COMMIT = "_manifest.json", ".commit"
BATCH = 20_000  # rows
LOCK_SECONDS = 30
REBUILD = "Restore it, or move the folder away and run `crdtsync hub reconcile` to write the records again."


class File(Struct):
    """An entry of the manifest."""

    name: Annotated[str, Meta(pattern=r"^[\w-]+\.parquet(\.age)?$")]
    sha256: str
    rows: int
    schema: dict[str, str]


class Manifest(Struct):
    """`_manifest.json`."""

    format: Literal[1]
    mode: str
    batches: int = 0  # how many have been written
    schema: dict[str, str] = {}  # the columns of all files
    files: list[File] = []


class Dataset:
    """An output folder.  Use it inside `locked`."""

    def __init__(self, folder: Path, mode: str, to: Keys = (), keys: Keys = ()) -> None:
        """Its files are encrypted `to` these recipients, if there are any, and read with the identities `keys`."""
        self.folder, self._mode, self._to, self._keys = folder, mode, to, keys
        self.extension = ".parquet" + SUFFIX * bool(to)

    @contextmanager
    def locked(self, *, recover: bool = True) -> Iterator[Manifest]:
        """Exclude other threads and processes, and give the current manifest.  Raises Unavailable or OSError."""
        with closing(DirectoryLock(self.folder)) as lock:
            if not any(lock.try_take() for _ in looks(LOCK_SECONDS, longest_pause=0.05)):
                raise Unavailable(f"{self.folder} is locked by another writer or a reconciliation.")
            if recover:
                self._finish()
            yield self._current()

    def create(self) -> None:
        """Make the folder, durably."""
        for folder in reversed([self.folder, *self.folder.parents]):
            if not folder.is_dir():
                make_private_folder(folder)
                sync_path(folder.parent)

    def _current(self) -> Manifest:
        manifest = self._read(COMMIT) or self._read(MANIFEST)
        if manifest is None and any(self.tables("*")):
            raise Unavailable(f"{self.folder} has Parquet files but no {MANIFEST}. {REBUILD}")
        if manifest is not None and manifest.mode != self._mode:
            raise Unavailable(f'{self.folder} was written with mode = "{manifest.mode}". Use another `resource`.')
        if manifest is not None and not all(file.name.endswith(self.extension) for file in manifest.files):
            how = "without" if self._to else "with"
            raise Unavailable(f"{self.folder} was written {how} `encrypt_to`. Use another `resource`.")
        return manifest or Manifest(1, self._mode)

    def tables(self, pattern: str) -> list[Path]:
        """The Parquet files in the folder, encrypted or not, whose names match up to the extension."""
        return sorted(path for end in ("", SUFFIX) for path in self.folder.glob(f"{pattern}.parquet{end}"))

    def _read(self, name: str) -> Manifest | None:
        try:
            return msgspec.json.decode((self.folder / name).read_bytes(), type=Manifest)
        except FileNotFoundError:
            return None
        except msgspec.DecodeError as error:
            raise Unavailable(f"{self.folder / name} is damaged ({error}). {REBUILD}") from None

    def _staged(self, name: str) -> Path:
        return self.folder / f".{name}.staged"

    def _new_file(self, path: Path) -> BinaryIO:
        return open_private(path, readers_of=self.folder / MANIFEST)

    def stage(self, name: str, schema: dict[str, str], batches: Iterable[Any]) -> File:
        """Write a file that appears, or replaces its namesake, at `commit`."""
        path, rows = self._staged(name), 0
        with ExitStack() as stack:
            sink = stack.enter_context(encrypting(stack.enter_context(self._new_file(path)), self._to))
            writer = stack.enter_context(pq.ParquetWriter(sink, arrow_schema(schema), compression="zstd"))
            writer.add_key_value_metadata(calendars.GREGORIAN)
            for batch in filter(len, batches):
                writer.write_batch(batch)
                rows += len(batch)
        sync_path(path)
        return File(name, _sha256(path), rows, schema)

    def commit(self, manifest: Manifest) -> None:
        """Publish the staged files, and remove the files that the manifest no longer lists."""
        path = self._staged(MANIFEST)
        with self._new_file(path) as file:
            file.write(msgspec.json.encode(manifest) + b"\n")
        sync_path(path)
        sync_path(self.folder)
        path.replace(self.folder / COMMIT)
        sync_path(self.folder)
        self._finish()

    def _finish(self) -> None:
        staged = set(self.folder.glob(".*.staged"))
        if manifest := self._read(COMMIT):
            for file in manifest.files:
                if (path := self._staged(file.name)) in staged:
                    path.replace(self.folder / file.name)
            if before := self._read(MANIFEST):
                for name in {file.name for file in before.files} - {file.name for file in manifest.files}:
                    (self.folder / name).unlink(missing_ok=True)
        for path in staged:
            path.unlink(missing_ok=True)
        if manifest:
            sync_path(self.folder)
            (self.folder / COMMIT).replace(self.folder / MANIFEST)
            sync_path(self.folder)

    def damage(self, file: File) -> str:
        """How a file differs from its entry, or an empty string."""
        path, staged = self.folder / file.name, self._staged(file.name)
        if any(found.exists() and _sha256(found) == file.sha256 for found in (path, staged)):
            return ""
        return f"{path} {'does not match its SHA-256 in' if path.exists() else 'is missing, but listed in'} {MANIFEST}."

    def batches(self, file: File, columns: list[str] | None = None) -> Iterator[Any]:
        """The rows of a file.  It is verified first, or a rewrite would give damaged rows a valid checksum."""
        if damage := self.damage(file):
            raise Unavailable(f"{damage} {REBUILD}")
        path = self.folder / file.name
        with ExitStack() as stack:
            source: Path | BinaryIO = path
            if self._to:
                try:
                    source = stack.enter_context(
                        whole_plaintext(stack.enter_context(path.open("rb")), str(path), self._keys)
                    )
                except CannotDecrypt as error:
                    raise Unavailable(f"{error.message} Add the secret key that it was written for.") from None
            reader = stack.enter_context(pq.ParquetFile(source, pre_buffer=False))
            yield from reader.iter_batches(BATCH, columns=columns, use_threads=False)


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
