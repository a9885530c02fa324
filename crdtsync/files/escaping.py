"""Apostrophes that keep the text of a cell intact.  `unescape(escape(text)) == text` for every text.

A spreadsheet runs a cell that starts with = + - or @ as a formula, so such text gets a leading apostrophe, as in the
exports of WooCommerce and others.  The reader drops spaces around a cell, so text that has some goes between two.
"""

from __future__ import annotations

import re

FORMULA = re.compile(r"'*[=+\-@]")
NEGATIVE = re.compile(r"-[0-9]+(\.[0-9]+)?")


def escape(text: str) -> str:
    """The cell for a text."""
    if _padded(text):
        return f"'{text}'"
    return f"'{text}" if FORMULA.match(text) and not NEGATIVE.fullmatch(text) else text


def unescape(cell: str) -> str:
    """The text of a cell.  A cell that needs no change is returned itself, so it keeps its class."""
    if len(stripped := cell.strip()) < len(cell):
        cell = stripped
    if not cell.startswith("'"):
        return cell
    if cell.endswith("'") and _padded(cell):
        return cell[1:-1]
    return cell[1:] if FORMULA.match(cell) else cell


def _padded(text: str) -> bool:
    inner = text.strip("'")
    return inner != inner.strip()
