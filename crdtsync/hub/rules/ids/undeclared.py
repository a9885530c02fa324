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
WEAK_WORDS = ("ref", "key", "no", "nr")  # do so only after the name of a table, as in `buyer_ref`
NAME_WORDS = ("name", "key")  # end the name of the column beside the `value` in a table of properties
TYPE_ENDINGS = (["type"], ["model"], ["class"], ["table"], ["type", "id"])
IRREGULAR_PLURALS = {"person": "people", "child": "children"}


class Undeclared(NamedTuple):
    table: str
    column: str
    parents: list[str]  # the tables with a generated key whose names fit best; perhaps none
    type_column: str = ""  # that seems to name the table for each row.  There are no `parents` then
    is_clear: bool = False  # there is one parent, and the column has its whole name or that of its key
    is_within_value: bool = False  # it has ids only in some rows, or lists of them, which cannot be declared


class _Fit(NamedTuple):
    """How well a table suits the name of a column.  The better one is greater."""

    words: int
    is_by_key: bool  # the column is named after the table's generated key
    is_whole: bool  # no word of the table's name is left over, except those that the column's own table has too


def undeclared_references(tables: Sequence[TableDefinition]) -> Iterator[Undeclared]:
    parents = _Parents(tables)
    found = [each for table in tables for each in _references_in(table, parents)]
    yield from found
    # A table of settings is likely to have ids only in an application that does not declare its references.
    is_careless = any(not each.type_column for each in found)
    for table in tables:
        if is_careless or table.foreign_keys:
            yield from _property_values(table)


def _references_in(table: TableDefinition, parents: _Parents) -> Iterator[Undeclared]:
    declared = {name for key in table.foreign_keys for name in key.columns}
    by_words = {tuple(_words(column.name)): column for column in table.columns}
    for column in table.columns:
        if column.generated or column.computed or column.name in declared:
            continue
        stem, is_number = _stem(column.name), column.kind == "integer"
        if stem and column.kind in ("integer", "text") and (type_column := _type_column(stem, by_words, declared)):
            yield Undeclared(table.name, column.name, [], type_column)
        elif column.kind in ("text", "json") and (words := _words(column.name))[-1:] == ["ids"]:
            yield Undeclared(table.name, column.name, parents.of(table, column, words[:-1])[0], is_within_value=True)
        elif is_number and stem and not _is_one_word(column.name):
            names, is_clear = parents.of(table, column, stem)
            if stem[-1] == "parent" and not names and _is_numbered(table):
                names, is_clear = [table.name], True
            if names or not (table.primary_key == (column.name,) or parents.has_given_keys(table, column, stem)):
                yield Undeclared(table.name, column.name, names, is_clear=is_clear)
        elif is_number or (column.kind == "text" and stem):
            names = parents.without_hint(table, column, stem or _bare_stem(table, column))
            if names:
                yield Undeclared(table.name, column.name, names, is_clear=len(names) == 1)


def _property_values(table: TableDefinition) -> Iterator[Undeclared]:
    """WordPress keeps the id of a post's image in `meta_value`, in a row whose `meta_key` says so."""
    texts = {tuple(_words(each.name)): each for each in table.columns if each.kind in ("text", "json")}
    for words, column in texts.items():
        if words[-1:] == ("value",) and any((*words[:-1], last) in texts for last in NAME_WORDS):
            yield Undeclared(table.name, column.name, [], is_within_value=True)


class _Parents:
    """Finds the tables that the name of a column may stand for."""

    def __init__(self, tables: Sequence[TableDefinition]) -> None:
        self._by_word: dict[str, list[TableDefinition]] = defaultdict(list)  # the last of its name, or its key's stem
        self._by_key: dict[str, list[str]] = defaultdict(list)  # by the name of a generated key
        for table in tables:
            for word in {*_words(table.name)[-1:], *_key_stem(table)[-1:]}:
                self._by_word[word].append(table)
            for column in table.columns:
                is_key = column.generated and table.primary_key == (column.name,)
                if is_key and column.name.lower() not in (*ID_WORDS, "rowid"):
                    self._by_key[column.name.lower()].append(table.name)

    def of(self, table: TableDefinition, column: Column, stem: list[str]) -> tuple[list[str], bool]:
        """Return `Undeclared.parents` and `Undeclared.is_clear`."""
        best, is_whole = self._best(table, column, stem)
        names = [each.name for each in best if _is_numbered(each)]
        return names, is_whole and len(names) == len(best) == 1

    def without_hint(self, table: TableDefinition, column: Column, stem: list[str]) -> list[str]:
        """For a column that is a reference only if it has the whole name of another table, or of its key."""
        best, is_whole = self._best(table, column, stem)
        numbered = (each.name for each in best if is_whole and _is_numbered(each))
        named = [name for name in numbered if _fit(stem, _words(name)) == len(stem)]
        return [name for name in self._by_key.get(column.name.lower(), named) if name != table.name]

    def has_given_keys(self, table: TableDefinition, column: Column, stem: list[str]) -> bool:
        """Whether it names tables whose keys are neither generated nor references, and so are equal everywhere."""
        best, is_whole = self._best(table, column, stem)
        own_keys = (("id",), (column.name,))
        return is_whole and all(each.primary_key in own_keys and not each.foreign_keys for each in best)

    def _best(self, table: TableDefinition, column: Column, stem: list[str]) -> tuple[list[TableDefinition], bool]:
        """A name that begins with `id` may end with a role, as `id_address_delivery` does."""
        shortest = 1 if _words(column.name)[0:1] in (["id"], ["fk"]) else max(len(stem), 1)
        for words in (stem[:length] for length in range(len(stem), shortest - 1, -1)):
            tables = {each.name: each for word in spellings(words[-1]) for each in self._by_word.get(word, ())}
            fits = {name: _fit_of(words, table, column, each) for name, each in tables.items()}
            if (best := max(fits.values(), default=None)) and best.words:
                return [tables[name] for name, fit in fits.items() if fit == best], best.is_whole
        return [], False


def _fit_of(stem: list[str], child: TableDefinition, column: Column, parent: TableDefinition) -> _Fit:
    key, name = _key_stem(parent), _words(parent.name.rpartition(".")[2])
    if key and _fit(stem, key) == len(key):
        return _Fit(max(len(key), _fit(stem, name)), is_by_key=True, is_whole=True)
    count, own = _fit(stem, name), _words(child.name)
    is_whole = all(any(each in spellings(word) for each in own) for word in name[: len(name) - count])
    # A link table such as `bundle_ware` has a `ware_id` itself, which is not its key.
    is_link = len(name) > count and bool(parent.column(column.name)) and parent.primary_key != (column.name,)
    return _Fit(count, is_by_key=False, is_whole=is_whole and not is_link)


def _is_numbered(table: TableDefinition) -> bool:
    return any(column.generated for column in table.columns)


def _key_stem(table: TableDefinition) -> list[str]:
    return next((_stem(column.name) for column in table.columns if column.generated), [])


def _bare_stem(table: TableDefinition, column: Column) -> list[str]:
    """Return the stem of `buyer`, `buyer_ref`, or MediaWiki's `rev_page` beside the key `rev_id`.

    A plural is a count, and has none.
    """
    words = _words(column.name)
    if len(words) > 1 and words[-1] in WEAK_WORDS:
        return words[:-1]
    if len(words) > 1 and words[:1] == _key_stem(table):
        words = words[1:]
    return [] if re.search(r"[^su]s$", column.name.lower()) else words


def is_suspect(found: Undeclared, ids: Mapping[str, Ids]) -> bool:
    """Whether it may hold local ids.  `ids` are by table.  Beside ranges, only a few tables have local ids."""
    if found.parents:
        return any(ids.get(parent) == "local" for parent in found.parents)
    if found.is_within_value:
        return "local" in ids.values()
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
    if stem and stem[0] in ID_WORDS:
        return [*stem[1:], last]
    if last in ROLE_WORDS:
        return [*stem, last]
    if not stem and last.endswith("id"):
        return [last.removesuffix("id")]
    return [last.removeprefix("id")] if not stem and last.startswith("id") else []


def _type_column(stem: list[str], columns: dict[tuple[str, ...], Column], declared: set[str]) -> str:
    """A text, as in Rails and Laravel, or a reference to a table of types, as in Django.  `columns` are by words."""
    names = [(*stem, *ending) for ending in TYPE_ENDINGS]
    names += [(*stem[:-1], "content", "type", "id")] if stem[-1] == "object" else []
    found = (columns[name] for name in names if name in columns)
    return next((each.name for each in found if each.kind == "text" or each.name in declared), "")


def _fit(stem: list[str], name: list[str]) -> int:
    """How many of the last words of a column's stem are the last words of a name."""
    count = 0
    for ours, theirs in zip(reversed(stem), reversed(name), strict=False):
        if theirs not in spellings(ours):
            break
        count += 1
    return count
