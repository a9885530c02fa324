"""Decodes the small text files that users write: settings, schemas and keys."""

from __future__ import annotations


def decode(content: bytes) -> str:
    """Return the text without its byte order mark, and with LF for every line break.

    Raises ValueError with a clause that names the line, but quotes nothing, since the file may hold secrets.
    """
    content = content.replace(b"\r\n", b"\n").replace(b"\r", b"\n")
    try:
        return content.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} is not UTF-8. Save the file in that encoding") from None
