"""Reads and combines the types of MySQL that list their values, such as `enum('new','paid')`."""

from __future__ import annotations

import re

MEMBER = re.compile(r"'((?:[^']|'')*)'")
ESCAPES = {"''": "'", "\\\\": "\\", "\\n": "\n", "\\r": "\r", "\\0": "\0"}


def labels_in(declared: str) -> tuple[str, ...]:
    """Return none for another type."""
    members = MEMBER.findall(declared) if declared.startswith("enum(") else ()
    return tuple(re.sub(r"''|\\[\\nr0]", lambda match: ESCAPES[match[0]], member) for member in members)


def union(first: str, second: str) -> str:
    """Return the type with the values of both.  Those of the first keep their numbers."""
    members = dict.fromkeys(match[0] for match in MEMBER.finditer(first + second))
    return f"enum({','.join(members)})"
