"""Refuses JSON that no node could store before it is parsed, since parsing takes up to 30 times its size in memory."""

from __future__ import annotations

import re

import msgspec

from crdtsync.errors import InvalidValue

LINE_BYTES_MAX = 2**28  # default of `--line-bytes-max` for a set or a dump, which is written in several batches
ROW_BYTES_MAX = 2**25  # and for anything else; JSON can take six times the bytes of the value
CONTAINERS_MAX = 2**20  # lists and dicts for each ROW_BYTES_MAX of the limit; each takes a byte or more of a value
# The group is atomic for Python before 3.11.5, whose possessive repeats keep what a failed attempt has consumed.
CONTAINER = re.compile(r'(?>[^"\[{]++|"(?:[^"\\]++|\\.)*+"|\{"\$(?:tuple|frozenset)": ?\[|\{(?="\$(?!dict)))*+[\[{]')


class _Typed(msgspec.Struct):
    type: str = ""


def check_containers(text: str, row_max: int = ROW_BYTES_MAX) -> None:
    """Raise InvalidValue if JSON has too many lists and dicts.  The tagged elements of a set do not count."""
    limit, at = CONTAINERS_MAX * max(1, row_max // ROW_BYTES_MAX), 0
    if len(text) <= limit or text.count("[") + text.count("{") <= limit:
        return
    for _ in range(limit + 1):
        if not (found := CONTAINER.match(text, at)):
            return
        at = found.end()
    raise InvalidValue(
        f"The value has more than {limit:,} lists and objects.", hint="Split it, or raise --line-bytes-max."
    )


def type_of(line: str) -> str:
    """The "type" of an NDJSON line, found without building its value."""
    try:
        return msgspec.json.decode(line, type=_Typed).type
    except (msgspec.MsgspecError, RecursionError):
        return ""
