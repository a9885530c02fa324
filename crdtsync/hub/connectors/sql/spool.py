"""Keeps a long result in a temporary file, so that its session is free while the hub works through the rows."""

from __future__ import annotations

import marshal
from collections.abc import Generator, Iterator
from contextlib import closing
from tempfile import SpooledTemporaryFile
from typing import Any

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.waiting import pause

MEMORY_BYTES = 1 << 20


def spooled(pages: Generator[list[Any], None, None]) -> Iterator[list[Any]]:
    """Read all pages of rows, and then yield them.  Raises Unavailable if the task is to end, or the disk is full."""
    with SpooledTemporaryFile(MEMORY_BYTES) as file:
        sizes = []
        with closing(pages):
            for page in pages:
                pause(0)
                try:
                    sizes.append(file.write(marshal.dumps(page)))
                except OSError as error:
                    raise Unavailable(f"A scan's temporary file has failed: {error}. Make room in TMPDIR.") from None
        file.seek(0)
        for size in sizes:
            yield marshal.loads(file.read(size))
