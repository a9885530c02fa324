"""Tells a system's own form of a written value from another value, which shows that it has ignored the write.

An own form is another spelling or a rounding.  More counts as one if the write has changed the field, since the system
has then at least looked at the value: a default in place of an empty value, a slug with a counter, filtered HTML.
"""

from __future__ import annotations

import html
import re
import unicodedata
from collections.abc import Iterator
from itertools import product
from typing import Any
from urllib.parse import unquote

from crdtsync.hub.kit.json_null import parsed
from crdtsync.hub.mapping.sameness import DAY, is_stored_form, same, seconds_of
from crdtsync.hub.mapping.values import TYPES

TAG = re.compile(r"<[^<>]*>")
CODE = re.compile(r"<(script|style)\b[^<>]*>[^<]*</\1>", re.IGNORECASE)
WORD = re.compile(r"[^\W_]+")
ADDRESS = re.compile("https?://")
ACCENTS = re.compile("[\u0300-\u036f]")
ADDED_IN_FRONT = re.compile(r"\d*|https?(www)?")  # a country's code, or an address's scheme
LETTERS = str.maketrans({"æ": "ae", "ð": "d", "đ": "d", "\u0131": "i", "ł": "l", "ø": "o", "œ": "oe", "þ": "th"})
UMLAUTS = str.maketrans({"ä": "ae", "ö": "oe", "ü": "ue", "å": "aa", "ø": "oe"})


def is_own_form(found: Any, written: Any, *, has_changed: bool) -> bool:
    """Return whether a system that shows `found` has stored `written`.

    `has_changed`: the write has created the record, or the field had another value before it.
    """
    found, written = parsed(found), parsed(written)
    if same(found, written) or is_stored_form(found, written):
        return True
    if _is_blank(written):
        return has_changed or not found
    if _is_blank(found):  # a filter may leave nothing of a text
        return not written or is_spelling("", written)
    if isinstance(found, list | dict) or isinstance(written, list | dict):
        return _includes(found, written) or (has_changed and _is_reshaped(found, written))
    if (number := _number(found)) is not None and (exact := _number(written)) is not None:
        return is_stored_form(number, exact) or (has_changed and _has_country_code(found, written))
    if (shown := seconds_of(found)) is not None and (wanted := seconds_of(written)) is not None:
        return abs(shown - wanted) < (DAY if has_changed else 1)  # it may keep only the day, or drop the time zone
    return is_spelling(found, written) or (has_changed and _is_rewritten(found, written))


def is_spelling(found: Any, written: Any) -> bool:
    """Return whether two values are texts that differ only in markup, escapes, case, accents and punctuation."""
    if not (isinstance(found, str) and isinstance(written, str)):
        return False
    return not set(map("".join, _readings(found))).isdisjoint(map("".join, _readings(written)))


def _is_blank(value: Any) -> bool:
    return value is None or (isinstance(value, str | list | dict) and not value)


def _number(value: Any) -> Any:
    try:
        return TYPES["decimal"](value)
    except ValueError:
        return None


def _has_country_code(found: Any, written: Any) -> bool:
    """Return whether a telephone number that is all digits has got its international form."""
    return isinstance(found, str) and found.startswith("+") and _is_rewritten(found, written)


def _includes(found: Any, written: Any) -> bool:
    """A system may sort a list, add keys to an object, and show the object that a written id or name stands for."""
    if isinstance(written, list):
        items = found if isinstance(found, list) and len(found) == len(written) else []
        return all(any(is_own_form(item, each, has_changed=False) for item in items) for each in written)
    if not isinstance(found, dict):
        return False
    if isinstance(written, dict):
        return all(is_own_form(found.get(name), each, has_changed=False) for name, each in written.items())
    return any(same(each, written) for each in found.values())


def _is_reshaped(found: Any, written: Any) -> bool:
    """Return whether a list or an object may be the system's shape of a value.  It must not lack or replace a part."""
    if isinstance(found, dict) and isinstance(written, dict):
        return all(_stands_for(found[name], each) for name, each in written.items() if name in found)
    if isinstance(found, list) and isinstance(written, list):
        items = [each for each in written if not _is_blank(each)]
        if any(isinstance(each, list | dict) for each in (*found, *items)):  # the system may fill in such items
            return len(found) >= len(set(map(repr, items)))
        return all(any(_stands_for(item, each) for item in found) for each in items)
    return True


def _stands_for(found: Any, written: Any) -> bool:
    """A system may download the file at an address, and show its own copy."""
    are_addresses = all(isinstance(each, str) and ADDRESS.match(each) for each in (found, written))
    return are_addresses or is_own_form(found, written, has_changed=True)


def _readings(text: str) -> Iterator[list[str]]:
    """Yield the words of a text for each way in which a system may have read it."""
    unescaped = html.unescape(text)
    stripped = (TAG.sub(" ", unescaped), html.unescape(TAG.sub(" ", text)), TAG.sub(" ", CODE.sub(" ", unescaped)))
    for each in {unescaped, unquote(text), *stripped}:
        folded = unicodedata.normalize("NFKC", each).casefold()
        for spelled in {folded, folded.translate(UMLAUTS)}:
            yield WORD.findall(ACCENTS.sub("", unicodedata.normalize("NFD", spelled.translate(LETTERS))))


def _is_rewritten(found: Any, written: Any) -> bool:
    """Return whether a system has sorted a text's words, completed it, or filtered or rendered its markup."""
    if not (isinstance(found, str) and isinstance(written, str)):
        return False
    has_markup = bool(TAG.search(found) or TAG.search(written))
    for shown, wanted in product(filter(None, _readings(found)), filter(None, _readings(written))):
        if set(shown) == set(wanted) or _is_completed(shown, wanted):
            return True
        if has_markup and (set(shown) < set(wanted) or set(wanted) < set(shown)):
            return True
    return False


def _is_completed(shown: list[str], wanted: list[str]) -> bool:
    """Return whether the words have got a counter, as a slug does, or something in front."""
    whole, core = "".join(shown), "".join(wanted)
    if shown[-1].isdigit() and "".join(shown[:-1]) == core:
        return True
    core = core.lstrip("0")
    return bool(core) and whole.endswith(core) and ADDED_IN_FRONT.fullmatch(whole.removesuffix(core)) is not None
