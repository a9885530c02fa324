"""Unpacks the body of an HTTP request as its `Content-Encoding` says, within a limit on the unpacked size."""

from __future__ import annotations

import zlib

GZIP = b"\x1f\x8b"
SUPPORTED = {"gzip", "x-gzip", "deflate"}
UNSUPPORTED = {"br", "zstd", "compress", "x-compress", "snappy", "lz4"}  # other names are mistakes such as "utf-8"
PARTS_MAX = 1000  # gzip members in one body; each costs a copy of the rest
ZLIB_OR_GZIP, RAW_DEFLATE = 32 + zlib.MAX_WBITS, -zlib.MAX_WBITS


class BadBody(ValueError):
    """A body cannot be unpacked. `status` is the HTTP status to answer with."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


def unpack(body: bytes, content_encoding: str, bytes_max: int) -> bytes:
    """Return the unpacked body, or `body` itself if it is not compressed. Raises BadBody."""
    names = [name.strip() for name in content_encoding.lower().split(",")]
    codings = [name for name in names if name in SUPPORTED or name in UNSUPPORTED]
    if not codings or not body:
        return body
    if len(codings) > 1 or codings[0] in UNSUPPORTED:
        raise BadBody(415, f"Content-Encoding {', '.join(codings[:3])} is not supported. Use gzip, deflate or none.")
    if codings[0] == "deflate":
        has_header = body[0] & 0x0F == 8 and int.from_bytes(body[:2]) % 31 == 0  # some clients leave it out
        return _inflate(body, ZLIB_OR_GZIP if has_header else RAW_DEFLATE, bytes_max)
    return _inflate(body, ZLIB_OR_GZIP, bytes_max) if body.startswith(GZIP) else body  # a proxy has unpacked it


def _inflate(rest: bytes, container: int, bytes_max: int) -> bytes:
    unpacked = bytearray()
    for _ in range(PARTS_MAX):
        part = zlib.decompressobj(container)
        try:
            unpacked += part.decompress(rest, bytes_max + 1 - len(unpacked))
        except zlib.error:
            break
        if len(unpacked) > bytes_max:
            raise BadBody(413, f"The body unpacks to more than {bytes_max:,} bytes. Send less at a time.")
        if not part.eof:
            break
        if not (rest := part.unused_data):
            return bytes(unpacked)
    raise BadBody(400, "The compressed body is incomplete or damaged. Check that Content-Encoding names its format.")
