"""Escaping of untrusted text for terminals and logs."""

from __future__ import annotations

import re

# Control characters, and characters that reorder or hide text. A key must not be able to control the terminal.
UNSAFE = re.compile("[\x00-\x1f\x7f-\x9f\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ud800-\udfff]")


def safe(text: str) -> str:
    """Return the text as a single line, with unsafe characters escaped."""
    return UNSAFE.sub(_escape, text)


def _escape(match: re.Match[str]) -> str:
    return f"\\u{ord(match[0]):04x}"
