"""Compresses the pieces of a slow link as one zstd stream, so that repeated bytes cross it only once.

Values often repeat in rows that lie megabytes apart.  A hub, for example, stores each in a record, in the state for
merging and in the change log.  Each end therefore keeps the last `1 << WINDOW_LOG` bytes, and a repeat refers to them.

A compressed piece is its plain size, followed by whole zstd blocks.  The receiver never expands more than that size.
"""

from __future__ import annotations

import weakref
from contextlib import suppress
from typing import Any

from crdtsync.errors import BadFrame, OversizedFrame
from crdtsync.transport.compression import LEVEL

with suppress(ImportError):  # a node without it offers no history
    import zstandard

OFFER = ("crdtsync-history", "1")  # in the metadata of the call, and in that of its response
WINDOW_LOG = 24  # 16 MiB, which is four of the largest batches
# zstd indexes one place in 32, which takes 4 MiB.  With its default of one in 128, it misses many values of 300 bytes.
LONG_MATCHES: dict[str, Any] = {"enable_ldm": True, "ldm_hash_log": WINDOW_LOG - 5, "ldm_hash_rate_log": 5}
COMPRESSORS_MAX = 16  # in one process, since an office may have hundreds of slow links
SIZE_BYTES = 4

_compressors: weakref.WeakSet[Compressor] = weakref.WeakSet()


def new_compressor() -> Compressor | None:
    """Return a compressor, unless the process has too many.  Its place is free again once it is discarded."""
    if len(_compressors) >= COMPRESSORS_MAX:
        return None
    _compressors.add(compressor := Compressor())
    return compressor


class Compressor:
    """The sending end of one stream."""

    def __init__(self) -> None:
        parameters = zstandard.ZstdCompressionParameters(compression_level=LEVEL, window_log=WINDOW_LOG, **LONG_MATCHES)
        self._stream = zstandard.ZstdCompressor(compression_params=parameters).compressobj()

    def compress(self, content: memoryview) -> bytes:
        """Return a form of the content that the peer can expand as soon as it arrives."""
        blocks = self._stream.compress(content), self._stream.flush(zstandard.COMPRESSOBJ_FLUSH_BLOCK)
        return b"".join((len(content).to_bytes(SIZE_BYTES, "little"), *blocks))


class Expander:
    """The receiving end of one stream."""

    def __init__(self) -> None:
        self._source = _Source()
        # Only a reader limits its output, and a few bytes of zstd can stand for megabytes.
        self._reader = zstandard.ZstdDecompressor(max_window_size=1 << WINDOW_LOG).stream_reader(self._source)

    def expand(self, compressed: memoryview, size_max: int) -> bytes:
        """Return the content of the next piece.  Raises BadFrame, after which the stream is unusable."""
        size = int.from_bytes(compressed[:SIZE_BYTES], "little")
        if size > size_max:
            raise OversizedFrame(f"A piece would expand to {size} bytes; only {size_max} of message_bytes_max remain.")
        self._source.unread = bytes(compressed[SIZE_BYTES:])
        try:
            content = self._reader.read(size)
        except zstandard.ZstdError as error:
            raise BadFrame(f"A piece of {len(compressed)} bytes is not valid zstd: {error}.") from error
        if not size or len(content) < size or self._source.unread:
            raise BadFrame(f"A compressed piece does not have the {size} bytes that it declares.")
        return content


class _Source:
    """Hands one piece at a time to zstd's reader."""

    unread = b""

    def read(self, _size: int = -1) -> bytes:
        unread, self.unread = self.unread, b""
        return unread
