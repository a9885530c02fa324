"""Parses the arguments that several groups of commands have, with Redis's errors."""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence
from typing import NamedTuple, TypeVar

from crdtsync.redis.floats import float_of
from crdtsync.redis.limits import REPLY_BYTES_MAX
from crdtsync.redis.parser import Request
from crdtsync.redis.patterns import Pattern, compile_pattern
from crdtsync.redis.replies import SHORTEST_ITEM, ErrorReply, reply_too_large, shown
from crdtsync.redis.text import INTEGERS, integer_of
from crdtsync.rows.times import SECONDS_MAX

T = TypeVar("T")
NOT_INTEGER = "value is not an integer or out of range"
NOT_FLOAT = "value is not a valid float"
DEFAULT_SCAN_COUNT = 10
COLLECTION_SCAN_COUNT_MIN = 128  # Redis returns a small hash or set in one call, and programs rely on that
RANDOM = random.Random()  # the application may seed the shared one


def syntax_error() -> ErrorReply:
    return ErrorReply("syntax error")


def wrong_arity(name: bytes) -> ErrorReply:
    return ErrorReply(f"wrong number of arguments for '{shown(name).lower()}' command")


def to_integer(argument: bytes, error: str = NOT_INTEGER) -> int:
    if (number := integer_of(argument)) is None:
        raise ErrorReply(error)
    return number


def to_float(argument: bytes, error: str = NOT_FLOAT) -> float:
    if (number := float_of(argument)) is None:
        raise ErrorReply(error)
    return number


def to_natural(argument: bytes, error: str, least: int = 0) -> int:
    if (number := to_integer(argument, error)) < least:
        raise ErrorReply(error)
    return number


def to_deadline(request: Request, amount: int, unit: bytes, now_ms: int) -> int:
    """Return milliseconds since 1970. `unit` is EX, PX, EXAT or PXAT."""
    milliseconds = amount * 1000 if unit.startswith(b"EX") else amount
    at = milliseconds if unit.endswith(b"AT") else now_ms + milliseconds
    if milliseconds not in INTEGERS or at - now_ms >= SECONDS_MAX * 1000:
        raise invalid_expiry(request)
    return at


def invalid_expiry(request: Request) -> ErrorReply:
    return ErrorReply(f"invalid expire time in '{shown(request[0]).lower()}' command")


def to_sample_size(argument: bytes) -> int:
    """Parse the count of SRANDMEMBER or HRANDFIELD."""
    if (count := to_integer(argument)) == INTEGERS.start:
        raise ErrorReply(f"value is out of range, value must between {count + 1} and {-count - 1}")
    return count


def to_paired_sample(request: Request, option: bytes) -> int | None:
    """Return the count of HRANDFIELD or ZRANDMEMBER, if it has one. Only `option` may follow it."""
    if len(request) == 2:
        return None
    count = to_sample_size(request[2])
    if [each.upper() for each in request[3:]] not in ([], [option]):
        raise syntax_error()
    if len(request) > 3 and abs(count) > INTEGERS[-1] // 2:
        raise ErrorReply("value is out of range")
    return count


def sample(items: Sequence[T], count: int) -> Iterable[T]:
    """Choose `count` distinct items, or for a negative one that many with repeats."""
    if count >= 0 or not items:
        return RANDOM.sample(items, min(abs(count), len(items)))
    if -count * SHORTEST_ITEM > REPLY_BYTES_MAX:
        raise reply_too_large()
    return (RANDOM.choice(items) for _ in range(-count))


class ScanOptions(NamedTuple):
    pattern: Pattern
    size: int  # COUNT
    type: bytes | None


def to_cursor(argument: bytes) -> int:
    digits = argument[1:] if argument[:1] in b"+-" else argument
    if argument and not (digits.isdigit() and len(digits) <= 20 and int(digits) < 2**64):
        raise ErrorReply("invalid cursor")
    return int(argument or 0)


def to_scan_options(arguments: list[bytes], of_keys: bool) -> ScanOptions:
    """Parse what follows the cursor."""
    pattern, size, kind = b"*", DEFAULT_SCAN_COUNT, None
    for at in range(0, len(arguments), 2):
        option = arguments[at].upper() if at + 1 < len(arguments) else b""
        if option == b"MATCH":
            pattern = arguments[at + 1]
        elif option == b"TYPE" and of_keys:
            kind = arguments[at + 1].lower()
        elif option != b"COUNT" or (size := to_integer(arguments[at + 1])) < 1:
            raise syntax_error()
    return ScanOptions(compile_pattern(pattern), size if of_keys else max(size, COLLECTION_SCAN_COUNT_MIN), kind)
