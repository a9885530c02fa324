"""Parses the requests of one connection: arrays of bulk strings, or inline commands. It does no I/O.

Time is linear and memory is bounded, however the input is cut. Nothing is allocated for a length that is only
announced.
"""

from __future__ import annotations

import re
from collections import deque

from crdtsync.redis._native import requests_parse
from crdtsync.redis.limits import ARGUMENT_OVERHEAD, ARGUMENTS_MAX, INLINE_BYTES_MAX, REQUEST_BYTES_MAX

Request = list[bytes]  # the command's name, and its arguments
CRLF = b"\r\n"
HEADER_BYTES_MAX = 32
SKIPPED_BYTES_MAX = 512 << 20  # of an argument, as in Redis

_LENGTH = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_WORD = re.compile(rb"""\s*+(?:"((?>(?:[^"\\]|\\.)*))"|'((?>(?:\\'|[^'])*))'|([^\s"']++))(?=\s|\Z)""", re.DOTALL)
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


class ProtocolError(Exception):
    """The input is malformed or too large. The connection cannot go on."""


class Oversized(list[bytes]):
    """It stands for a request that was skipped for its size. Its name is that of no command."""

    def __init__(self, reason: str) -> None:
        super().__init__([b""])
        self.reason = reason


class Parser:
    """Appends each complete request to `requests`. One with an argument beyond `argument_max` bytes is Oversized."""

    def __init__(self, requests: deque[Request], argument_max: int) -> None:
        self._requests, self._argument_max = requests, argument_max
        self._unparsed = bytearray()
        self._request: Request = []  # the complete arguments of an incomplete request
        self._missing = 0  # how many more it has
        self._request_bytes = 0
        self.oversized = ""  # the reason why the incomplete request is being skipped
        self._to_skip = 0  # bytes that are left of its present argument
        self.buffered = 0  # bytes held for an incomplete request

    def feed(self, data: bytes) -> None:
        """Parse the next bytes. Raises ProtocolError, after appending the requests before the fault."""
        if self.buffered:
            self._unparsed += data
            if not self._parse(only_one=True):
                return
            data = bytes(self._unparsed)
            self._unparsed.clear()
            self.buffered = 0
        if rest := requests_parse(data, self._requests, self._argument_max):
            self._unparsed += rest
            self._parse(only_one=False)

    def _parse(self, only_one: bool) -> bool:
        """Parse any input. With `only_one`, stop at the end of a request and return whether it was reached."""
        at, is_done = 0, False
        while at < len(self._unparsed) and not is_done:
            if self._to_skip:
                end: int | None = self._skip(at)
            elif self._missing:
                end = self._argument(at)
            else:
                end = self._array(at) if self._unparsed[at] == ord("*") else self._inline(at)
            if end is None:
                break
            at, is_done = end, only_one and not self._missing
        del self._unparsed[:at]
        self.buffered = len(self._unparsed) + self._request_bytes
        return is_done

    # Each of the following parses one part at an offset, and returns its end, or None if it is incomplete.

    def _array(self, at: int) -> int | None:
        if (header := self._header(at, "multibulk")) is None:
            return None
        count, end = header
        if count > ARGUMENTS_MAX:
            raise ProtocolError(f"invalid multibulk length: a command may have {ARGUMENTS_MAX:,} arguments")
        if count > 0:
            self._missing, self._request_bytes = count, ARGUMENT_OVERHEAD
        return end

    def _argument(self, at: int) -> int | None:
        if self._unparsed[at] != ord("$"):
            raise ProtocolError(f"expected '$', got {chr(self._unparsed[at])!a}")
        if (header := self._header(at, "bulk")) is None:
            return None
        length, start = header
        if not 0 <= length <= max(SKIPPED_BYTES_MAX, self._argument_max):
            raise ProtocolError("invalid bulk length")
        if length > self._argument_max:
            self.oversized = f"An argument has {length:,} bytes; the limit is {self._argument_max:,}."
        if self.oversized:
            self._to_skip = length + len(CRLF)
            return start
        size, end = self._request_bytes + length + ARGUMENT_OVERHEAD, start + length
        if size > max(REQUEST_BYTES_MAX, 2 * self._argument_max):
            raise ProtocolError(f"a command may have {REQUEST_BYTES_MAX:,} bytes")
        if len(self._unparsed) < end + len(CRLF):
            return None
        if self._unparsed[end : end + len(CRLF)] != CRLF:
            raise ProtocolError("an argument is longer than its bulk length")
        self._request.append(bytes(self._unparsed[start:end]))
        self._request_bytes = size
        self._end_argument()
        return end + len(CRLF)

    def _skip(self, at: int) -> int:
        count = min(self._to_skip, len(self._unparsed) - at)
        self._to_skip -= count
        if not self._to_skip:
            self._end_argument()
        return at + count

    def _end_argument(self) -> None:
        self._missing -= 1
        if not self._missing:
            self._requests.append(Oversized(self.oversized) if self.oversized else self._request)
            self._request, self._request_bytes, self.oversized = [], 0, ""

    def _header(self, at: int, kind: str) -> tuple[int, int] | None:
        end = self._unparsed.find(CRLF, at, at + HEADER_BYTES_MAX)
        if end < 0 and len(self._unparsed) < at + HEADER_BYTES_MAX:
            return None
        if end < 0 or not _LENGTH.fullmatch(digits := self._unparsed[at + 1 : end]):
            raise ProtocolError(f"invalid {kind} length")
        return int(digits), end + len(CRLF)

    def _inline(self, at: int) -> int | None:
        end = self._unparsed.find(b"\n", at, at + INLINE_BYTES_MAX)
        if end < 0:
            if len(self._unparsed) >= at + INLINE_BYTES_MAX:
                raise ProtocolError("too big inline request")
            return None
        if words := _words(bytes(self._unparsed[at:end]).strip()):
            # A web page can make a browser send HTTP to this port, with commands in the body.
            if words[0].upper() in (b"POST", b"HOST:"):
                raise ProtocolError("this port speaks the Redis protocol, not HTTP")
            self._requests.append(words)
        return end + 1


def _words(line: bytes) -> Request:
    """Split an inline command. Words may be quoted as in redis-cli."""
    words, at = [], 0
    while at < len(line):
        if (match := _WORD.match(line, at)) is None:
            raise ProtocolError("unbalanced quotes in request")
        double, single, bare = match.groups()
        if double is not None:
            words.append(_ESCAPE.sub(_unescaped, double))
        else:
            words.append(bare if single is None else single.replace(b"\\'", b"'"))
        at = match.end()
    return words


def _unescaped(match: re.Match[bytes]) -> bytes:
    return bytes([int(match[1], 16)]) if match[1] else _ESCAPED.get(match[2], match[2])
