"""Takes the values out of an error's text, for a notification.  A field can be personal without being declared so."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from datetime import date
from typing import Any

MASK = "***"
EMAIL = re.compile(r"(?<![\w.+%-])[\w.+%-]+(?:@|%40)[\w-]+(?:\.[\w-]+)*")
ANSWER = re.compile(r"(answered \d{3}) \((.*)\)", re.DOTALL)  # with the start of an HTTP response's body
EXPLANATION = re.compile(r'"(?:error|message|code|title|detail|reason)"\s*:\s*"((?:[^"\\]|\\.)*)"')
ROW = re.compile(r"(\)=|row contains )\((?:.*\)|.*)", re.DOTALL)  # as PostgreSQL quotes one
QUOTED = re.compile(
    r"""(\b(?:constraint|column|relation|table|for key) ["'][\w.]+["'])|(?<!\w)(["']).*?(?:\2(?!\w)|\Z)""", re.DOTALL
)
TELEPHONE = re.compile(r"(?<![\w:.-])[+0]\d[\d /-]{5,}\d")
WORD = re.compile(r"\w+")
VALUE_LENGTH_MIN = 3
DIGITS_MIN = 4  # a shorter number is more likely a quantity or an HTTP status than a postcode
NAME_WORDS_MAX = 8  # a longer text is prose, whose single words say nothing about a person


def without_rows(text: str, *, keeps_answer: bool = True) -> str:
    """Mask email addresses, and the rows that a database or a service quotes.

    Of an HTTP response's body, only a plain text or a JSON error's explanation stays, and only with `keeps_answer`.
    """
    text = ANSWER.sub(lambda found: found[1] + (_explanation(found[2]) if keeps_answer else ""), text)
    return EMAIL.sub(MASK, ROW.sub(rf"\1({MASK})", text))


def without_values(text: str, record: Any = None, *, keeps_answer: bool = True) -> str:
    """Mask also the record's values, telephone numbers, and all that is quoted except the names in a schema."""
    text = QUOTED.sub(lambda found: found[1] or MASK, without_rows(text, keeps_answer=keeps_answer))
    return without_record(TELEPHONE.sub(MASK, text), record)


def without_record(text: str, record: Any) -> str:
    """Mask a record's values, and the parts of its names and addresses, since a system may quote only a surname."""
    values = list(_texts(record))
    names = (each for each in values if 0 < each.count(" ") < NAME_WORDS_MAX)
    parts = [word for name in names for word in WORD.findall(name) if not word.islower()]
    return without_words(text, {each for each in (*values, *parts) if _may_identify(each)})


def without_words(text: str, words: Iterable[str]) -> str:
    lowered = text.lower()
    for word in sorted((each for each in words if each and each.lower() in lowered), key=lambda w: (-len(w), w)):
        text = re.sub(rf"(?<!\w){re.escape(word)}(?!\w)", MASK, text, flags=re.IGNORECASE)
    return text


def _may_identify(word: str) -> bool:
    return len(word) >= (DIGITS_MIN if word.isdigit() else VALUE_LENGTH_MIN)


def _explanation(body: str) -> str:
    text = "; ".join(EXPLANATION.findall(body)) if any(mark in body for mark in "{[<") else body
    return f" ({text})" if text else ""


def _texts(record: Any) -> Iterator[str]:
    pending = [record]
    while pending:
        if isinstance(value := pending.pop(), str | int | date) and not isinstance(value, bool):
            yield str(value)
        elif isinstance(value, list):
            pending += value
        elif isinstance(value, dict):  # the number of a related record helps the reader
            pending += (each for name, each in value.items() if not (type(each) is int and str(name).endswith("_id")))
