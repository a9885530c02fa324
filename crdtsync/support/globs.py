"""Glob patterns as Redis reads them."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from typing import NamedTuple

# A class that is not closed ends with the pattern, and `]` can be the end of a range, as in Redis.
_TOKEN = re.compile(rb"\[(\^?)((?:\\.|[^\]]-.|[^\]])*)\]?|\\(.)|(.)", re.DOTALL)
_LITERAL = re.compile(rb"(?:[^*?[\\]+|\\.?)*+", re.DOTALL)
_ESCAPE = re.compile(rb"\\(.)", re.DOTALL)
_CLASS_ITEM = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)


class Pattern(NamedTuple):
    matches: Callable[[bytes], object]
    start: bytes  # of everything that it matches


@lru_cache(maxsize=64)
def compile_glob(pattern: bytes) -> Pattern:
    """Compile a pattern. Any bytes are one."""
    literal = _LITERAL.match(pattern)[0]  # type: ignore[index]  # it may be empty
    start, rest = b"".join(_ESCAPE.split(literal)), _compile_rest(pattern[len(literal) :])
    return Pattern(lambda text: rest(text, len(start)) if text.startswith(start) else None, start)


@lru_cache(maxsize=64)  # patterns mostly differ only in their start
def _compile_rest(pattern: bytes) -> Callable[[bytes, int], object]:
    parts = [b""]  # between the stars
    for token in _TOKEN.finditer(pattern):
        if token[4] == b"*":
            parts.append(b"")
        elif token[2] is not None:
            parts[-1] += _class(token[2], bool(token[1]))
        else:
            parts[-1] += b"." if token[4] == b"?" else re.escape(token[3] or token[4])
    # The first match of an inner part is as good as any, and trying others would take exponential time.
    inner = b"".join(b"(?>.*?%b)" % part for part in parts[1:-1])
    expression = parts[0] + inner + (b".*" + parts[-1] if len(parts) > 1 else b"")
    return re.compile(expression, re.DOTALL).fullmatch


def escape_glob(text: bytes) -> bytes:
    """Return the pattern that matches only this text."""
    return text.replace(b"\\", b"\\\\").replace(b"*", b"\\*").replace(b"?", b"\\?").replace(b"[", b"\\[")


def _class(items: bytes, is_negated: bool) -> bytes:
    ranges = b""
    for escaped, low, high, plain in _CLASS_ITEM.findall(items):
        ends = sorted(escaped + low + high + plain)
        ranges += b"\\x%02x-\\x%02x" % (ends[0], ends[-1])
    if not ranges:
        return b"." if is_negated else b"(?!)"
    return b"[%b%b]" % (b"^" if is_negated else b"", ranges)
