"""The lines of a text file: unpacked, decoded, bounded in length, and with the offsets at which a reader can resume.

Offsets count the bytes of the file itself if it is plain UTF-8, and otherwise those of its UTF-8 form.
"""

from __future__ import annotations

import codecs
import re
import zlib
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from crdtsync.files.stream import GZIP, Stream, check_gzip, gunzip, head_of
from crdtsync.files.table import Layout, Mark, UnreadableFile

CHECKED_BYTES = 2**26  # length of the checksummed prefix; every resumed run rereads it, in about 0.1 s
BREAKS = (b"\n", b"\r")
# Bytes that a named encoding lacks become a lone surrogate, which is no UTF-8 either, so that their line is found.
MARK_INVALID = "crdtsync.mark_invalid"
codecs.register_error(MARK_INVALID, lambda error: ("\udcff", error.end))


class WrongEncoding(UnreadableFile):
    """A file is not in the encoding that was named, or else not in UTF-8."""


class Line(NamedTuple):
    """A line with its line break.  One that is too long is cut off and has no text."""

    number: int
    text: str
    raw: bytes | bytearray
    end: int
    start: int  # `checksum` up to `end`


class Text:
    """A text file, which may be gzipped.  Unless it is streamed, a truncated archive yields no rows at all."""

    def __init__(self, stream: Stream, layout: Layout) -> None:
        self._stream, self._layout = stream, layout
        self._gzipped = head_of(stream.chunks(), 2) == GZIP
        if self._gzipped and stream.seekable:
            check_gzip(stream)
        has_utf8_mark = head_of(self._unpacked(), 3) == codecs.BOM_UTF8
        self._encoding = layout.encoding if layout.encoding and not has_utf8_mark else "UTF-8"
        self._recoded = codecs.lookup(self._encoding).name != "utf-8"
        self.plain = not (self._gzipped or self._recoded)  # offsets are those of the file
        self.start = head_of(self._chunks(), 256).decode(errors="replace").lstrip("\ufeff \t\r\n")
        if "\0" in re.split("[\r\n]", self.start)[0]:
            raise self._wrong_encoding(1)
        self.line_count = 0 if layout.streaming else self.survey()

    def _unpacked(self) -> Iterator[bytes]:
        return gunzip(self._stream.chunks()) if self._gzipped else self._stream.chunks()

    def _chunks(self) -> Iterator[bytes]:
        if not self._recoded:
            yield from self._unpacked()
            return
        decoder = codecs.getincrementaldecoder(self._encoding)(MARK_INVALID)
        try:
            for chunk in chain(self._unpacked(), [b""]):
                if text := decoder.decode(chunk, final=not chunk and not self._layout.growing):
                    yield text.encode(errors="surrogatepass")
        except UnicodeError as error:  # "utf-16" without a BOM
            option = self._layout.option("encoding")
            raise WrongEncoding(f"Line 1 is not {self._encoding}: {error}. Correct {option}.") from None

    def _wrong_encoding(self, number: int) -> WrongEncoding:
        return WrongEncoding(
            f"Line {number} is not {self._encoding} text. Save the file as UTF-8, or set "
            f"{self._layout.option('encoding')} to its encoding, such as windows-1250, windows-1252 or utf-16."
        )

    def survey(self, after: Mark | None = None) -> int:
        """Check the encoding of the lines after a mark, and roughly count them.  Raises UnreadableFile."""
        chunks = self._stream.chunks(after.end) if after and self.plain else self._chunks()
        count, last = 0, "\n"
        try:
            for text in codecs.iterdecode(chunks, "utf-8"):
                count, last = count + (text.count("\n") or text.count("\r")), text[-1]
        except UnicodeDecodeError:
            deque(self.lines(self._layout.line_max, after), 0)  # far slower, but its error names the line
        except UnreadableFile:
            if not self._layout.growing:  # else the rest of the archive is yet to come
                raise
        return count + (last not in "\r\n")

    def lines(self, limit: int, after: Mark | None = None) -> Iterator[Line]:
        """The lines after a mark, each cut off beyond `limit` bytes.  Raises UnreadableFile."""
        number, end, start, raws = self._resume(after, limit) if after else (0, 0, 0, _split(self._chunks(), limit))
        is_complete = not self._layout.growing  # else it may end within a character
        for raw in raws:
            number, end, start = number + 1, end + len(raw), checksum(raw, end, start)
            try:
                text = "" if len(raw) > limit else codecs.utf_8_decode(raw, "strict", is_complete)[0]
            except UnicodeDecodeError:
                raise self._wrong_encoding(number) from None
            yield Line(number, text.removeprefix("\ufeff") if number == 1 else text, raw, end, start)

    def _resume(self, mark: Mark, limit: int) -> tuple[int, int, int, Iterator[bytes | bytearray]]:
        """Check that the file is the one that `mark` came from.  Returns line number, offset, checksum and the rest."""
        row, offset, start, crc = mark.end - mark.length, 0, 0, 0
        chunks, part, rest = self._chunks(), b"", b""
        while offset < mark.end:
            if CHECKED_BYTES <= offset < row and self.plain and self._stream.seekable:
                offset, chunks = row, self._stream.chunks(row)
            if not (chunk := next(chunks, b"")):
                break
            part, rest = chunk[: mark.end - offset], chunk[mark.end - offset :]
            start, crc = checksum(part, offset, start), zlib.crc32(part[max(0, row - offset) :], crc)
            offset += len(part)
        if offset < mark.end or crc != mark.crc or mark.start not in (None, start):
            raise UnreadableFile(
                f"The file is not the one whose first {mark.line:,} lines have been imported.",
                hint=f"Pass the original file, or use another {self._layout.option('resume')} file to start again.",
            )
        raws = _split(chain([rest], chunks), limit)
        if not part.endswith(b"\n") and (ending := next(raws, b"")):
            if not ending.strip(b"\r\n"):
                return mark.line, offset + len(ending), checksum(ending, offset, start), raws
            if not part.endswith(b"\r"):
                raise UnreadableFile(
                    f"Line {mark.line:,} has grown since it was imported: an incomplete line was imported as complete.",
                    hint="Correct the data that it wrote, and import the lines after it from a separate file.",
                )
            raws = chain([ending], raws)
        return mark.line, offset, start, raws

    def problem(self, row: str) -> str:
        """Why the text of a row cannot be used, or an empty string."""
        if not self._layout.allow_nul and "\0" in row:
            return "The row has a NUL character. The file may be damaged."
        return ""


def checksum(data: bytes | bytearray, at: int, before: int = 0) -> int:
    """Update the CRC-32 of a file's first CHECKED_BYTES.  `data` starts at offset `at`; `before` is the CRC so far."""
    return zlib.crc32(memoryview(data)[: CHECKED_BYTES - at], before) if at < CHECKED_BYTES else before


def mark_of(lines: Sequence[Line]) -> Mark:
    """The mark of a row that consists of these lines."""
    length = crc = 0
    for line in lines:
        length, crc = length + len(line.raw), zlib.crc32(line.raw, crc)
    return Mark(line.number, line.end, length, crc, line.start)


def printable(text: str) -> str:
    """The start of a bad row, fit to be stored and shown."""
    return text[:2000].rstrip("\r\n").replace("\0", "\ufffd")


def _split(chunks: Iterable[bytes], limit: int) -> Iterator[bytes | bytearray]:
    """Split at LF, CR LF and CR.  Of a line longer than `limit`, only the start is held and yielded."""
    held, skipping, carried = bytearray(), False, b""
    for chunk in chunks:
        chunk = carried + chunk
        chunk, carried = (chunk[:-1], b"\r") if chunk.endswith(b"\r") else (chunk, b"")  # its LF may follow
        for piece in chunk.splitlines(keepends=True):
            ended = piece.endswith(BREAKS)
            if skipping:
                skipping = not ended
            elif ended and not held:
                yield piece
            else:
                held += piece
                if ended or len(held) > limit:
                    yield held
                    held, skipping = bytearray(), not ended
    held += carried
    if held and not skipping:
        yield held
