"""What WordPress and WooCommerce do to the texts and numbers that they store and show."""

from __future__ import annotations

import html
import itertools
import re
import secrets
import unicodedata
from collections.abc import Callable
from typing import Any

ALLOWED_TAG = re.compile(r"</?(?:a|b|br|div|em|h[1-6]|i|img|li|ol|p|span|strong|table|td|tr|ul)\b|<!--", re.IGNORECASE)
BARE_AMPERSAND = re.compile(r"&(?!#\d+;|#x[0-9a-fA-F]+;|(?:amp|lt|gt|quot|nbsp|copy|reg|euro);)")
TAG = re.compile(r"<[^<>]*>")
BLOCK = re.compile(r"<(?:div|h[1-6]|ol|p|table|ul)\b")


def _escape_unclosed(text: str) -> str:
    """A `<` that begins no tag is escaped, with everything up to the next one."""
    return re.sub(r"<[^<>]*(?=<|\Z)", lambda match: _escape_once(match[0]), text)


def _escape_once(text: str) -> str:
    return BARE_AMPERSAND.sub("&amp;", text).replace("<", "&lt;").replace('"', "&quot;").replace("'", "&#039;")


def post_text(text: str) -> str:
    """A name or description as it is stored: without backslashes and unknown tags, and with `&` escaped."""
    text = _escape_unclosed(re.sub(r"\\(.?)", r"\1", text))
    return BARE_AMPERSAND.sub("&amp;", TAG.sub(lambda tag: tag[0] if ALLOWED_TAG.match(tag[0]) else "", text))


def plain_text(text: str) -> str:
    """A SKU or a query's parameter as it is stored or used: without tags, padding and percent escapes."""
    text = re.sub(r"%[0-9a-fA-F]{2}", "", TAG.sub("", _escape_unclosed(text)))
    return re.sub(r"[ \t\r\n]+", " ", text).strip(" ")


def user_name(text: str) -> str:
    """A user's first or last name, or that of a term, as it is stored."""
    return BARE_AMPERSAND.sub("&amp;", plain_text(text))


def collated(text: str) -> str:
    """Return the form in which the shop's database compares a name, which ignores case and accents."""
    return "".join(each for each in unicodedata.normalize("NFD", text.lower()) if not unicodedata.combining(each))


def slug(name: str) -> str:
    return "-".join(re.findall(r"\w+", re.sub(r"&\w+;|['’]", "", name).lower()))


def unique(name: str, is_taken: Callable[[str], bool], *, first: int) -> str:
    """The name, or else the name with the lowest number from `first` that makes it free."""
    names = itertools.chain([name], (f"{name}-{number}" for number in itertools.count(first)))
    return next(each for each in names if not is_taken(each))


def typed(text: str) -> str:
    """The HTML that shows a text as it is."""
    return html.escape(text, quote=False).replace("\\", "&#092;")


def rendered(description: str) -> str:
    """As reads and webhooks have a description: in paragraphs, and with a shortcode's HTML, which varies."""
    listing = f'<div class="woocommerce columns-3" data-nonce="{secrets.token_hex(4)}"></div>' * ("[" in description)
    parts = re.split(r"\n\s*\n", re.sub(r"\[products\b[^\]]*\]", listing, description).strip())
    paragraphs = (part if BLOCK.match(part) else "<p>" + part.replace("\n", "<br />\n") + "</p>" for part in parts)
    return "".join(f"{paragraph}\n" for paragraph in paragraphs if paragraph != "<p></p>")


def typeset(text: str) -> str:
    """With the typographic apostrophes and multiplication signs that a variation's description gets."""
    return re.sub(r"(?<=\w)'(?=\w)", "&#8217;", re.sub(r"\b(\d+)x(\d+)\b", r"\1&#215;\2", text))


def decimal(value: Any) -> str:
    """A price or weight.  Whatever is not a digit, a sign or the last point is dropped."""
    return re.sub(r"\.(?=.*\.)", "", re.sub(r"[^0-9.-]", "", str(value)))


def whole(value: Any) -> int:
    """A stock level: the whole number with which the value starts, or 0."""
    match = re.match(r"\s*-?\d+", str(value))
    return int(match[0]) if match else 0
