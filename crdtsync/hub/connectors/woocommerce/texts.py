"""WordPress keeps names and notes as HTML, and cleans SKUs.  These functions go between its forms and plain text."""

from __future__ import annotations

import html
import re
from decimal import Decimal
from html.entities import html5
from typing import Any

ENTITY = re.compile(r"&(#[0-9]{1,7};|#[xX][0-9a-fA-F]{1,6};|[a-zA-Z][a-zA-Z0-9]*;)")
UNCLOSED = re.compile(r"<[^<>]*(?=<|\Z)")
PARAGRAPHS = re.compile(r"(?:<p>(?:(?!</?p\b).)*</p>\n)+", re.DOTALL)


def as_text(value: Any) -> str:
    """The shop has no nulls, and takes numbers as text."""
    return "" if value is None else format(value, "f") if isinstance(value, Decimal) else str(value)


def from_html(text: str) -> str:
    """Only complete entities are decoded, because an import can store a bare ampersand, as in "R&D&notes"."""
    return ENTITY.sub(lambda each: html.unescape(each[0]) if each[1][0] == "#" else html5.get(each[1], each[0]), text)


def to_html(text: str) -> str:
    """Unescaped, the shop would drop a backslash, and whatever looks like a tag."""
    return html.escape(text, quote=False).replace("\\", "&#092;")


def stored_sku(sku: str) -> str:
    """The form in which the shop stores a SKU."""
    sku = UNCLOSED.sub(lambda rest: html.escape(from_html(rest[0])).replace("&#x27;", "&#039;"), sku)
    sku = re.sub(r"%[0-9a-fA-F]{2}", "", re.sub(r"<[^<>]*>", "", sku))
    return re.sub(r"[ \t\r\n]+", " ", sku).strip(" ")


def is_same_key(one: object, other: object) -> bool:
    return stored_sku(as_text(one)).casefold() == stored_sku(as_text(other)).casefold()


def is_another_name(stored: object, sent: object) -> bool:
    """Return whether a product's name cannot have come from the one that was sent.

    The hub escapes a name, so the shop keeps its letters and digits.  It may fill in an empty one.
    """
    ours, theirs = (re.findall(r"\w", from_html(as_text(name))) for name in (sent, stored))
    return bool(ours) and ours != theirs


def unrendered(description: str) -> str:
    """A variation's description comes only rendered.  Undo that as far as it has only added paragraphs.

    Rendering also turns the letter in "10x15" into a sign, with which the text would pass for another.
    """
    description = re.sub(r"(?<=\d)&#215;(?=\d)", "x", description)
    if not PARAGRAPHS.fullmatch(description):
        return description
    return description[len("<p>") : -len("</p>\n")].replace("</p>\n<p>", "\n\n").replace("<br />\n", "\n")
