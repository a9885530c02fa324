"""The bytes of a file or a pipe, in chunks."""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Iterator
from typing import BinaryIO

from crdtsync.files.table import BYTES_FREE, ROWS_FREE, UnreadableFile

CHUNK = 1 << 16
GZIP = b"\x1f\x8b"
RATIO_MAX = 100  # of unpacked to packed bytes, beyond BYTES_FREE; real tables have about 10


class UnpacksTooMuch(UnreadableFile):
    """A small archive would keep the reader busy for minutes."""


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


def check_gzip(stream: Stream) -> None:
    """Raise UnpacksTooMuch before any row is read.  Damage is left to the reader, since the file may be growing."""
    try:
        deque(gunzip(stream.chunks()), 0)
    except UnpacksTooMuch:
        raise
    except UnreadableFile:
        pass


def gunzip(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Unpack gzip members, to at most one line and RATIO_MAX bytes for each byte.  Raises UnreadableFile."""
    member = zlib.decompressobj(31)
    bytes_left, lines_left = BYTES_FREE, ROWS_FREE
    try:
        for data in chunks:
            bytes_left, lines_left = bytes_left + RATIO_MAX * len(data), lines_left + len(data)
            while data := data.lstrip(b"\0") if member.eof else data:
                if member.eof:
                    member = zlib.decompressobj(31)
                if unpacked := member.decompress(data, CHUNK):
                    bytes_left -= len(unpacked)
                    lines_left -= unpacked.count(b"\n") + unpacked.count(b"\r") - _count_crlf(unpacked)
                    if bytes_left < 0 or lines_left < 0:
                        raise UnpacksTooMuch(
                            "The gzip file unpacks to far more than a table of its size does. If it is meant to, "
                            "unpack it first."
                        )
                    yield unpacked
                data = member.unused_data if member.eof else member.unconsumed_tail
        if member.eof:
            return
    except zlib.error:
        pass
    raise UnreadableFile("The gzip file is incomplete or damaged. Copy it again.")


def _count_crlf(data: bytes) -> int:
    """In UTF-8, UTF-16 or UTF-32."""
    return sum(data.count(b"\r" + bytes(zeros) + b"\n") for zeros in (0, 1, 3)) if b"\r" in data else 0
