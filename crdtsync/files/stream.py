"""The bytes of a file or a pipe, in chunks."""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from typing import BinaryIO

from crdtsync.files.table import UnreadableFile

CHUNK = 1 << 16
GZIP = b"\x1f\x8b"


class Stream:
    """Passes over a file do not disturb each other.  A pipe's first bytes are kept, and replayed until `commit`."""

    def __init__(self, file: BinaryIO) -> None:
        self.file, self.seekable = file, file.seekable()
        self._kept: list[bytes] = []
        self._keeping = True

    def commit(self) -> None:
        """Stop keeping what is read from a pipe: the next pass is the last."""
        self._keeping = False

    def chunks(self, offset: int = 0) -> Iterator[bytes]:
        """The bytes from `offset`, which must be 0 for a pipe."""
        if self.seekable:
            while self.file.seek(offset) == offset and (chunk := self.file.read(CHUNK)):
                offset += len(chunk)
                yield chunk
            return
        yield from list(self._kept)
        read = getattr(self.file, "read1", self.file.read)  # `read` would wait for a full chunk
        while chunk := read(CHUNK):
            if self._keeping:
                self._kept.append(chunk)
            yield chunk


def head_of(chunks: Iterator[bytes], size: int) -> bytes:
    """The first `size` bytes."""
    head = b""
    while len(head) < size and (chunk := next(chunks, None)) is not None:
        head += chunk
    return head[:size]


def gunzip(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Unpack one or more gzip members.  Raises UnreadableFile."""
    member = zlib.decompressobj(31)
    try:
        for data in chunks:
            while data := data.lstrip(b"\0") if member.eof else data:
                if member.eof:
                    member = zlib.decompressobj(31)
                if unpacked := member.decompress(data, CHUNK):
                    yield unpacked
                data = member.unused_data if member.eof else member.unconsumed_tail
        if member.eof:
            return
    except zlib.error:
        pass
    raise UnreadableFile("The gzip file is incomplete or damaged. Copy it again.")
