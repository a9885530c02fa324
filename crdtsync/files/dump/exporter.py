"""Exports a node's objects to a file page by page, starting at a saved position."""

from __future__ import annotations

import contextlib
import gzip
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, BinaryIO, cast

from crdtsync.client.objects import Object, format_cursor, pages, parse_cursor
from crdtsync.files.dump.checkpoint import ExportPosition
from crdtsync.files.dump.contents import Contents
from crdtsync.files.dump.formats import COLUMNS, DELIMITERS, to_csv, to_ndjson
from crdtsync.support import portable

if TYPE_CHECKING:
    from crdtsync.client.sync.bucket import RemoteBucket

PAGE_OBJECTS = 500  # objects requested per page
SAVE_INTERVAL = 1.0  # seconds between saves of the position


def export(
    bucket: RemoteBucket, file: BinaryIO, position: ExportPosition, save: Callable[[ExportPosition], None] | None,
    on_progress: Callable[[int], None],
) -> int:  # fmt: skip
    """Write every object after `position`. `save` stores a position, and `on_progress` receives the object count.

    Each object is read consistently; a map is read field by field. Returns the number of objects that share a field
    with another type, which an import skips. Raises InvalidValue for data that CSV cannot represent.
    """
    delimiter = DELIMITERS.get(position.format.removesuffix(".gz"))
    saved_at, beside = time.monotonic(), 0
    contents = Contents(bucket)
    for found in pages(bucket, position.prefix, parse_cursor(position.cursor), PAGE_OBJECTS):
        with packed(file, position.format) as out:  # a gzip member for each page, so that the file can end after any
            if delimiter and position.end == 0:
                position.end += out.write(delimiter.join(COLUMNS).encode() + b"\r\n")
            for one in contents.of(found):
                position.end += out.write((to_csv(one, delimiter) if delimiter else to_ndjson(one)).encode())
                position.objects += 1
                beside += bool(one.beside)
        if out is not file and file.seekable():
            position.end = file.tell()
        position.cursor = format_cursor(found.cursor)
        on_progress(position.objects)
        if save is not None and found.cursor and time.monotonic() - saved_at > SAVE_INTERVAL:
            file.flush()
            portable.sync_file(file.fileno())
            save(position)
            saved_at = time.monotonic()
    file.flush()
    return beside


def all_objects(bucket: RemoteBucket, prefix: str, on_progress: Callable[[int], None]) -> Iterator[Object]:
    """Yield every object under a prefix, in key order. `on_progress` receives the object count."""
    contents, count = Contents(bucket), 0
    for found in pages(bucket, prefix, b"", PAGE_OBJECTS):
        for one in contents.of(found):
            count += 1
            yield one
        on_progress(count)


@contextlib.contextmanager
def packed(file: BinaryIO, kind: str) -> Iterator[BinaryIO]:
    """Compress what is written in the block if the format `kind` ends in .gz."""
    if not kind.endswith(".gz"):
        yield file
        return
    with gzip.GzipFile("", "wb", 6, file, mtime=0) as member:
        yield cast(BinaryIO, member)
