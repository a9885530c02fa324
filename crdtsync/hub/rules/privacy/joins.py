"""Finds the records that refer to others.  The store has no index for that, so each search reads a whole entity."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.json_null import parsed
from crdtsync.hub.kit.spelling import key_text, split_key
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

KEY = "\0key"  # in a `Row`, the record's whole key

Row = Mapping[str, Any]  # a record's fields, with the columns of its key
Texts = tuple[str, ...]


class Join(NamedTuple):
    """A record of `child` refers to one of `parent` if its `fields` equal the `referenced` ones of that."""

    child: str
    fields: Texts
    parent: str
    referenced: Texts = (KEY,)
    type_field: str = ""  # if there is one, it must have one of the `types`
    types: frozenset[str] = frozenset()

    def values_in(self, child: Row) -> Texts | None:
        """Return what a row refers to.  None if that is nothing, or a record of another entity."""
        if self.type_field and key_text(child.get(self.type_field)) not in self.types:
            return None
        return texts(child, self.fields)

    def values_of(self, parents: Iterable[Row]) -> set[Texts]:
        """Return the values that refer to these rows."""
        return {found for row in parents if (found := texts(row, self.referenced))}


def texts(row: Row, fields: Sequence[str]) -> Texts | None:
    """Return the values as a key would spell them.  None if one is empty."""
    values = [parsed(row.get(name)) for name in fields]
    return None if None in values else tuple(map(key_text, values))


def key_fields(flows: Iterable[Flow]) -> list[str]:
    """Return a name for each part of an entity's key, from its flows.  Empty unless one has plain columns for it."""
    for flow in (each.as_first_named() for each in flows if not each.movements):
        paths = [expressions.plain_path(path) or () for path in flow.key_paths]
        if all(len(path) == 1 for path in paths):
            return [path[0] for path in paths]
    return []


def row_of(names: Sequence[str], key: str, values: Mapping[str, Any]) -> Row:
    """`names` are the entity's `key_fields`."""
    parts = split_key(key, len(names))
    return {**(dict(zip(names, parts, strict=True)) if len(parts) == len(names) else {}), **values, KEY: key}


def stored_rows(store: State, entity: str, names: Sequence[str]) -> Iterator[Row]:
    """Yield all but the erased records.  A deleted one has only its key."""
    prefix = state.merged_prefix(entity)
    for item in store.bucket.items(prefix):
        if not (record := read_published(item.value)).erased:
            yield row_of(names, item.key[len(prefix) :], record.values)
