"""Reads from the text of a trigger how it refuses rows, and what identifies its rule in another database."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import takewhile
from typing import NamedTuple

from crdtsync.hub.connectors.sql.tokens import Token, find
from crdtsync.hub.kit.triggers import Check

NO_ERRORS = {"DEBUG", "LOG", "INFO", "NOTICE", "WARNING", "IGNORE", ";"}  # after RAISE
# These words show an effect that is no change of a row.
ACTIONS = {"NOTIFY", "PG_NOTIFY", "NEXTVAL", "SETVAL", "SET_CONFIG", "REFRESH", "CREATE", "ALTER", "DROP"}
PLACEHOLDER = re.compile(r"%[sIL]?")


class Code(NamedTuple):
    """Describes the text of one trigger or routine."""

    digest: str  # which ignores spacing, comments and the case of words
    words: frozenset[str]  # its names and numbers
    messages: frozenset[str]  # as in `Check`
    has_actions: bool


def code_of(found: Sequence[Token]) -> Code:
    return Code(
        _digest(token.word or token.text for token in found),
        frozenset(token.name for token in found if token.name),
        frozenset(_messages(found)),
        any(token.word in ACTIONS for token in found),
    )


def condition_of(head: Sequence[Token]) -> list[Token]:
    """Return the columns of UPDATE OF and all from WHEN on.  A guard changes the parentheses, so those are left out."""
    columns = head[find(head, "OF") or len(head) : find(head, "ON")]
    return [each for each in (*columns, *head[find(head, "WHEN") or len(head) :]) if each.word not in ("(", ")")]


def check_of(dialect: str, code: Collection[Code], *, has_effects: bool) -> Check | None:
    """Return None unless the `code` of a trigger, its condition and its routines can raise an error."""
    if not (messages := frozenset(message for each in code for message in each.messages)):
        return None
    return Check(
        dialect,
        _digest(sorted(each.digest for each in code)),
        frozenset(word for each in code for word in each.words),
        messages,
        is_pure=not (has_effects or any(each.has_actions for each in code)),
    )


def _digest(texts: Iterable[str]) -> str:
    return hashlib.blake2b("\0".join(texts).encode(errors="replace"), digest_size=12).hexdigest()


def _messages(found: Sequence[Token]) -> Iterator[str]:
    for place, token in enumerate(found):
        if token.word not in ("RAISE", "SIGNAL", "ASSERT") or (place and found[place - 1].word == "."):
            continue
        rest = list(takewhile(lambda each: each.word != ";", found[place + 1 :]))
        first = next((each.word for each in rest if each.word != "("), ";")
        if token.word == "ASSERT":
            yield _longest_part(_operand(rest, {","}, token.depth))
        elif token.word == "SIGNAL":
            yield _longest_part(_operand(rest, {"MESSAGE_TEXT"}, token.depth))
        elif first not in NO_ERRORS:
            plain = takewhile(lambda each: each.word not in ("USING", "SQLSTATE"), rest)
            yield _longest_part(_operand(rest, {"MESSAGE"}, token.depth) or plain)


def _operand(rest: Sequence[Token], words: set[str], depth: int) -> list[Token]:
    """Return the tokens between one of the words and the next comma."""
    start = next((place for place, each in enumerate(rest) if each.word in words and each.depth == depth), len(rest))
    return list(takewhile(lambda each: each.word != "," or each.depth > depth, rest[start + 1 :]))


def _longest_part(found: Iterable[Token]) -> str:
    """Return the longest fixed part of the first string.  Values that a message quotes may be hidden later."""
    text = next((each.text for each in found if each.text[0] in "'\"" and not each.word), "''")
    parts = PLACEHOLDER.split(text[1:-1].replace(text[0] * 2, text[0]))
    return max((" ".join(part.split()).strip(" .:\"'") for part in parts), key=len)
