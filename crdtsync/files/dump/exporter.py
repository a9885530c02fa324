"""Exports a node's objects to a file page by page, starting at a saved position."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, BinaryIO

from crdtsync.client.objects import format_cursor, pages, parse_cursor
from crdtsync.files.dump.checkpoint import ExportPosition
from crdtsync.files.dump.contents import Contents
from crdtsync.files.dump.formats import COLUMNS, to_csv, to_ndjson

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
    line = to_csv if position.format == "csv" else to_ndjson
    if position.format == "csv" and position.end == 0:
        position.end += file.write(",".join(COLUMNS).encode() + b"\r\n")
    saved_at, beside = time.monotonic(), 0
    contents = Contents(bucket)
    for found in pages(bucket, position.prefix, parse_cursor(position.cursor), PAGE_OBJECTS):
        for one in contents.of(found):
            position.end += file.write(line(one).encode())
            position.objects += 1
            beside += bool(one.beside)
        position.cursor = format_cursor(found.cursor)
        on_progress(position.objects)
        if save is not None and found.cursor and time.monotonic() - saved_at > SAVE_INTERVAL:
            file.flush()
            os.fsync(file.fileno())
            save(position)
            saved_at = time.monotonic()
    file.flush()
    return beside
