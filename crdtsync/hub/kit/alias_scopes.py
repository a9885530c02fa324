"""Narrows an event's first alias, where the parts of a row share it, as a product's variations do.

The scope is part of the text, so that it stays with a stored event.  A release without scopes finds no record there.
An alias can also name the creation that a row comes from, since the hub may read the row before it has the answer.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import quote, unquote

ITSELF: Final = "#itself"  # after an alias: only the record that has the event's `ref`
PARTS: Final = "#parts"  # after an alias: all records but that one
CREATED: Final = "created:"  # before a `creation_mark`, in a later alias of a row that has another key by now


def creation_mark(write_id: str, key: str) -> str:
    """Return the text that a connector stores in a row which it creates.  No system has to escape any of it."""
    return f"{quote(write_id, safe='')}/{quote(key, safe='')}"


def split_mark(mark: object) -> tuple[str, str]:
    """Return the write's id and the key in a `creation_mark`."""
    write_id, _, key = str(mark or "").partition("/")
    return unquote(write_id), unquote(key)


def split_scope(alias: str) -> tuple[str, str]:
    """Return the alias without its scope, and the scope or ""."""
    scope = next((each for each in (ITSELF, PARTS) if alias.endswith(each)), "")
    return alias.removesuffix(scope), scope
