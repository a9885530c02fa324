"""Looks for a text in raw bytes, and in the compressed parts of them, such as the pages of the change log."""

import re
import zlib
from contextlib import suppress

import zstandard

from crdtsync.hub.relay.copy import SiteCopy

# How a compressed part begins, and a function that returns its decompressor.
FORMATS = {
    re.compile(re.escape(zstandard.FRAME_HEADER)): lambda: zstandard.ZstdDecompressor().decompressobj(),
    re.compile(rb"\x78[\x01\x5e\x9c\xda]"): zlib.decompressobj,
}


def has_text(data, text):
    return text.encode() in data or any(has_text(part, text) for part in _compressed_parts(data))


def _compressed_parts(data):
    for start, decompressor in FORMATS.items():
        for match in start.finditer(data):
            with suppress(zstandard.ZstdError, zlib.error):
                yield decompressor().decompress(memoryview(data)[match.start() :])


def watch(monkeypatch, site, *texts):
    """Return a dict that gets each row with one of the texts that the relay writes for the site."""
    found, write = {}, SiteCopy.write

    def watched_write(self, writes):
        for row, packed in writes.items() if self.name == site else ():
            if any(has_text(row.key.encode() + (packed or b""), text) for text in texts):
                found[row.key] = packed
        write(self, writes)

    monkeypatch.setattr(SiteCopy, "write", watched_write)
    return found
