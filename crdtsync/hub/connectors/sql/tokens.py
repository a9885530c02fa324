"""Splits SQL into words, names and signs, so that a keyword is not found inside a string or a comment."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

STRING = r"'(?:[^']|'')*'"
ESCAPED_STRING = r"'(?:[^'\\]|\\.|'')*'"
DOUBLE_QUOTED = r'"(?:[^"]|"")*"'
BACKTICKED = r"`(?:[^`]|``)*`"
BLOCK_COMMENT = r"/\*.*?\*/"


def lexicon(*, comment: str, string: str, name: str) -> re.Pattern[str]:
    """The tokens of a dialect, from the patterns of its comments, its strings and its quoted names."""
    kinds = rf"(?P<comment>{comment})|(?P<string>{string})|(?P<name>{name})|(?P<word>[\w@][\w$@]*)|(?P<sign>:=|\S)"
    return re.compile(kinds, re.DOTALL)


class Token(NamedTuple):
    word: str  # a word in upper case, or a sign.  Empty for a string and a quoted name
    name: str  # what it names, if it can be a name: without quotes, and in lower case
    start: int
    end: int
    depth: int  # of parentheses.  A parenthesis itself counts as outside
    text: str  # as it is written


def tokens(text: str, dialect: re.Pattern[str]) -> list[Token]:
    return list(_tokens(text, dialect))


def _tokens(text: str, dialect: re.Pattern[str]) -> Iterator[Token]:
    depth = 0
    for match in dialect.finditer(text):
        kind, found = match.lastgroup, match[0]
        if kind == "comment":
            continue
        word = found.upper() if kind in ("word", "sign") else ""
        name = found[1:-1].replace(found[-1] * 2, found[-1]) if kind == "name" else found if kind == "word" else ""
        depth -= word == ")"
        yield Token(word, name.lower(), match.start(), match.end(), depth, found)
        depth += word == "("


def find(found: Sequence[Token], *words: str, start: int = 0) -> int | None:
    """The place of the first of these words outside parentheses.  After a dot, a word is a name."""
    for place in range(start, len(found)):
        if found[place].word in words and not found[place].depth and (not place or found[place - 1].word != "."):
            return place
    return None


def listed(text: str, found: Sequence[Token], opening: int) -> list[str]:
    """The texts between the commas, within the parentheses that open at this place of its tokens."""
    depth, first, parts = found[opening].depth, opening + 1, []
    for place in range(first, len(found)):
        token = found[place]
        if token.depth == depth or (token.word == "," and token.depth == depth + 1):
            parts.append(text[found[first].start : found[place - 1].end])
            first = place + 1
        if token.depth == depth:
            break
    return parts
