"""Takes the values out of an error's text, for a notification.  A field can be personal without being declared so."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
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
VALUE_LENGTH_MIN = 3


def without_emails(text: str) -> str:
    return EMAIL.sub(MASK, text)


def without_values(text: str, record: Any = None, *, keeps_answer: bool = True) -> str:
    """Mask the record's texts, all that is quoted except the names in a schema, and what looks like a contact.

    Of an HTTP response's body, only a plain text or a JSON error's explanation stays, and only with `keeps_answer`.
    """
    text = ANSWER.sub(lambda found: found[1] + (_explanation(found[2]) if keeps_answer else ""), text)
    text = QUOTED.sub(lambda found: found[1] or MASK, ROW.sub(rf"\1({MASK})", text))
    text = TELEPHONE.sub(MASK, without_emails(text))
    return without_words(text, (each for each in _texts(record) if len(each) >= VALUE_LENGTH_MIN))


def without_words(text: str, words: Iterable[str]) -> str:
    for word in sorted((each for each in words if each and each in text), key=len, reverse=True):
        text = re.sub(rf"(?<!\w){re.escape(word)}(?!\w)", MASK, text)
    return text


def _explanation(body: str) -> str:
    text = "; ".join(EXPLANATION.findall(body)) if any(mark in body for mark in "{[<") else body
    return f" ({text})" if text else ""


def _texts(record: Any) -> Iterator[str]:
    pending = [record]
    while pending:
        if isinstance(value := pending.pop(), str):
            yield value
        elif isinstance(value, dict | list):
            pending += value.values() if isinstance(value, dict) else value
