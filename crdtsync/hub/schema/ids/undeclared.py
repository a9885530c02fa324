"""Finds the columns that seem to hold ids, although no foreign key says so, as in WordPress and many Rails schemas.

Such a column is copied as a number.  If its table had local ids, that number would name another row elsewhere.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.spec import Ids

WORD = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z\d]+")
ID_WORDS = ("id", "pk", "fk")
ROLE_WORDS = ("by", "parent", "author", "owner", "creator")  # end the name of a reference, as in `created_by`
TYPE_ENDINGS = (["type"], ["model"], ["class"], ["table"], ["type", "id"])
IRREGULAR_PLURALS = {"person": "people", "child": "children"}


class Undeclared(NamedTuple):
    table: str
    column: str
    parents: list[str]  # the tables with a generated key whose names fit best; perhaps none
    type_column: str = ""  # that seems to name the table for each row.  There are no `parents` then


def undeclared_references(tables: Sequence[TableDefinition]) -> Iterator[Undeclared]:
    numbered = defaultdict(list)  # by the last word of the name
    for table in tables:
        if any(column.generated for column in table.columns):
            numbered["".join(_words(table.name)[-1:])].append(table.name)
    for table in tables:
        declared = {name for key in table.foreign_keys for name in key.columns}
        by_words = {tuple(_words(column.name)): column for column in table.columns}
        for column in table.columns:
            if column.generated or column.computed or column.name in declared or not (stem := _stem(column.name)):
                continue
            if column.kind in ("integer", "text") and (type_column := _type_column(stem, by_words, declared)):
                yield Undeclared(table.name, column.name, [], type_column)
            elif column.kind == "integer":
                fits = {name: _fit(stem, name) for word in spellings(stem[-1]) for name in numbered.get(word, ())}
                best = max(fits.values(), default=0)
                parents = [name for name, fit in fits.items() if fit == best]
                if stem[-1] == "parent" and not parents and any(each.generated for each in table.columns):
                    parents = [table.name]
                is_own_key = table.primary_key == (column.name,)
                if parents or not (is_own_key or _is_one_word(column.name)):
                    yield Undeclared(table.name, column.name, parents)


def is_suspect(found: Undeclared, ids: Mapping[str, Ids]) -> bool:
    """Whether it may hold local ids.  `ids` are by table.  Beside ranges, only a few tables have local ids."""
    if found.parents:
        return any(ids.get(parent) == "local" for parent in found.parents)
    return "local" in ids.values() and (bool(found.type_column) or "ranges" not in ids.values())


def spellings(word: str) -> list[str]:
    """A word, and its possible plurals."""
    irregular = [word.removesuffix(one) + many for one, many in IRREGULAR_PLURALS.items() if word.endswith(one)]
    return [word, f"{word}s", f"{word}es", f"{word[:-1]}ies", *irregular]


def _words(name: str) -> list[str]:
    return [word.lower() for word in WORD.findall(name)]


def _is_one_word(name: str) -> bool:
    """Such as `userid`, which is a reference only if there is such a table: `paid` is none."""
    return len(words := _words(name)) == 1 and words[0] not in ROLE_WORDS


def _stem(name: str) -> list[str]:
    """The words that say what a column refers to.  Empty unless its name is that of a reference."""
    *stem, last = _words(name) or [""]
    if last in ID_WORDS:
        return stem
    if last in ROLE_WORDS:
        return [*stem, last]
    return [last.removesuffix("id")] if last.endswith("id") and not stem else []


def _type_column(stem: list[str], columns: dict[tuple[str, ...], Column], declared: set[str]) -> str:
    """A text, as in Rails and Laravel, or a reference to a table of types, as in Django.  `columns` are by words."""
    names = [(*stem, *ending) for ending in TYPE_ENDINGS]
    names += [(*stem[:-1], "content", "type", "id")] if stem[-1] == "object" else []
    found = (columns[name] for name in names if name in columns)
    return next((each.name for each in found if each.kind == "text" or each.name in declared), "")


def _fit(stem: list[str], table: str) -> int:
    """How many of the last words of a column's stem are the last words of a table's name."""
    count = 0
    for ours, theirs in zip(reversed(stem), reversed(_words(table)), strict=False):
        if theirs not in spellings(ours):
            break
        count += 1
    return count
