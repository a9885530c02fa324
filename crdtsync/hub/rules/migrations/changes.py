"""Derives what migrations have done from two models of a database's tables.  Nothing here calls a system.

- A table or a column that takes another's name continues it, as after gh-ost or SQLite's copy-and-rename.
- Otherwise it follows its identity.
- Without an identity, a name that vanishes while a similar one appears is a `Doubt`, which a person has to settle.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from difflib import SequenceMatcher
from enum import Enum, auto
from typing import NamedTuple

from crdtsync.hub.kit.catalogue import Column, ForeignKey
from crdtsync.hub.rules.migrations.helper_tables import is_helper
from crdtsync.hub.rules.migrations.models import TableModel

SWAP_SECONDS = 3600.0  # for which a table that was renamed away may yet turn out to have made room for another
SIMILAR_NAMES = 0.6  # the share of equal letters from which two names count for more than their columns' places
DIGITS = {1: 3, 2: 5, 3: 8, 4: 10, 8: 20}  # of an integer, by its bytes

Models = Mapping[str, TableModel]  # by name


class Kind(Enum):
    TABLE_RENAMED = auto()
    TABLE_DROPPED = auto()
    COLUMN_RENAMED = auto()
    COLUMN_ADDED = auto()
    COLUMN_DROPPED = auto()
    COLUMN_RETURNED = auto()  # it was added under the name of one that had been dropped
    COLUMN_REPLACED = auto()  # it was dropped and added again between two looks
    WIDENED = auto()  # the column holds all values that it could hold before
    CONVERTED = auto()  # any other change of its type, a narrower one too
    LOOSENED = auto()  # a rule is gone or has changed
    KEY_CHANGED = auto()  # the primary key has other columns


class Change(NamedTuple):
    kind: Kind
    name: str = ""  # of the table or column, as it is now or was last.  For a foreign key, its parent's former name
    former: str = ""  # before a rename


class Doubt(NamedTuple):
    """Whether a table, or one of its columns, was renamed, or whether a column is to stay emptied."""

    table: str  # its name in the earlier model
    column: str  # empty if it is about the table
    name: str  # that it may have now

    @property
    def is_of_values(self) -> bool:
        """Return whether it is one of `emptied_columns.py`."""
        return self.column == self.name


Answers = Mapping[Doubt, bool]


class Matching(NamedTuple):
    names: dict[str, str]  # the present name of each that still exists, by its earlier one
    doubts: list[Doubt]


# -- which is which


def match_tables(before: Models, now: Models, answers: Answers, followed: Collection[str], time: float) -> Matching:
    """`followed` are the earlier names of the tables with flows.  `time` is the present, in seconds since 1970."""
    by_identity = {model.identity.table: name for name, model in now.items() if model.identity}
    moved = {name: by_identity.get(old.identity.table, "") for name, old in before.items() if old.identity}
    moved = {name: new for name, new in moved.items() if new and not is_helper(new, [name])}
    # A table that has other columns than the one which has made room for it is no replacement of that.
    chain = {
        name for name, new in moved.items() if new in moved and new != name and not _is_like(before[new], now[new])
    }
    chain |= {moved[name] for name in chain}
    names = {name: moved[name] if name in chain else name for name in before if name in now or name in chain}
    doubts: list[Doubt] = []
    for name, old in before.items():
        free = now.keys() - before.keys() - set(names.values()) if old.former_name or name not in names else set()
        is_recent = name not in names or time < old.renamed_at + SWAP_SECONDS
        if name in followed and old.former_name in free and is_recent and _is_like(old, now[old.former_name]):
            names[name] = old.former_name
        elif name not in names and moved.get(name) in free:
            names[name] = moved[name]
        elif name not in names and not old.is_missing:
            unknown = (now[each] for each in sorted(free - set(moved.values())) if not is_helper(each, [name]))
            similar = [each for each in unknown if _is_like(old, each) and not _are_known_apart(old, each)]
            if closest := max(similar, key=lambda each: _likeness(old, each), default=None):
                _settle(Doubt(name, "", closest.name), answers, names, doubts)
    return Matching(names, doubts)


def _settle(doubt: Doubt, answers: Answers, names: dict[str, str], doubts: list[Doubt]) -> None:
    if doubt not in answers:
        doubts.append(doubt)
    elif answers[doubt]:
        names[doubt.column or doubt.table] = doubt.name


def _likeness(one: TableModel, other: TableModel) -> float:
    return len(set(one.columns) & set(other.columns)) / max(len(one.columns), len(other.columns), 1)


def _is_like(one: TableModel, other: TableModel) -> bool:
    return _likeness(one, other) > 0.5


def _are_known_apart(one: TableModel, other: TableModel) -> bool:
    return bool(one.identity and other.identity and one.identity.space and one.identity.space == other.identity.space)


def match_columns(before: TableModel, now: TableModel, answers: Answers, personal: Collection[str]) -> Matching:
    """The `personal` columns never continue another, which would take their values out of its protection."""
    names = {name: name for name in before.columns if name in now.columns}
    if not (before.identity and now.identity and now.continues(before)):
        return _match_by_name(before, now, names, answers)
    by_identity = {identity: name for name, identity in now.identity.columns.items()}
    moved = {name: by_identity[each] for name, each in before.identity.columns.items() if each in by_identity}
    taken = {new for name, new in moved.items() if new != name}
    for name, new in moved.items():
        replaces_dropped = new not in moved and new in (*before.columns, *before.dropped_columns)
        is_replaced = name in now.columns and name not in taken
        if replaces_dropped and name in personal and new not in personal:
            names.pop(new, None)
            names[name] = new
        elif not (replaces_dropped or is_replaced):
            names[name] = new
    return Matching(names, [])


def _match_by_name(before: TableModel, now: TableModel, names: dict[str, str], answers: Answers) -> Matching:
    """Each lost column is paired with a new one of its kind, if possible with one that no other is more like."""

    def likeness(pair: Doubt) -> tuple[bool, bool, float]:
        ratio = SequenceMatcher(None, pair.column, pair.name).ratio()
        return ratio > SIMILAR_NAMES, before.columns.index(pair.column) == now.columns.index(pair.name), ratio

    lost = [each for each in before.table.columns if each.name not in names]
    gained = [each for each in now.table.columns if each.name not in before.columns]
    pairs = [Doubt(before.name, old.name, new.name) for old in lost for new in gained if old.kind == new.kind]
    pairs.sort(key=likeness, reverse=True)
    chosen: dict[str, Doubt] = {}
    for may_share in (False, True):
        for pair in pairs:
            if may_share or all(each.name != pair.name for each in chosen.values()):
                chosen.setdefault(pair.column, pair)
    doubts: list[Doubt] = []
    for pair in sorted(chosen.values(), key=lambda each: not answers.get(each)):
        if pair.name not in names.values():
            _settle(pair, answers, names, doubts)
    return Matching(names, doubts)


# -- what has changed


def changes_between(
    before: TableModel, now: TableModel, columns: Mapping[str, str], tables: Mapping[str, str]
) -> Iterator[Change]:
    """`columns` and `tables` are the `Matching.names` of this table's columns, and of all tables."""
    if now.name != before.name:
        yield Change(Kind.TABLE_RENAMED, now.name, before.name)
    for old in before.table.columns:
        if (new := now.table.column(columns.get(old.name, ""))) is None:
            yield Change(Kind.COLUMN_DROPPED, old.name)
            continue
        if new.name != old.name:
            yield Change(Kind.COLUMN_RENAMED, new.name, old.name)
        if (new.declared, new.kind) != (old.declared, old.kind):
            yield Change(Kind.WIDENED if holds_all_of(new, old) else Kind.CONVERTED, new.name)
        if _is_replaced(before, now, new.name):
            yield Change(Kind.COLUMN_REPLACED, new.name)
        if new.nullable and not old.nullable:
            yield Change(Kind.LOOSENED)
    added = [name for name in now.columns if name not in columns.values()]
    yield from (Change(Kind.COLUMN_ADDED, name) for name in added)
    yield from (Change(Kind.COLUMN_RETURNED, name) for name in added if name in before.dropped_columns)
    if {columns.get(name) for name in before.table.primary_key} != set(now.table.primary_key):
        yield Change(Kind.KEY_CHANGED)
    present = {_effect(key, key.columns, key.table) for key in now.table.foreign_keys}
    for key in before.table.foreign_keys:
        if (
            _effect(key, tuple(columns.get(name, "") for name in key.columns), tables.get(key.table, key.table))
            not in present
        ):
            yield Change(Kind.LOOSENED, key.table)
    keys = [{columns.get(name, "") for name in key} for key in before.table.keys]
    if any(key not in map(set, now.table.keys) for key in keys) or not set(before.rules) <= set(now.rules):
        yield Change(Kind.LOOSENED)


def _is_replaced(before: TableModel, now: TableModel, name: str) -> bool:
    """Return whether a column that the last look has not seen has the name of one that it has.  SQLite cannot tell."""
    earlier, later = before.identity, now.identity
    if not (earlier and later and earlier.space and earlier.table == later.table):
        return False
    return name in earlier.columns and name in later.columns and later.columns[name] not in earlier.columns.values()


def possible_changes(
    before: TableModel, now: TableModel, columns: Mapping[str, str], doubts: Collection[Doubt]
) -> Iterator[Change]:
    """Yield the changes of a table if its doubts are renames, and the drops if they are not."""
    yield from changes_between(before, now, {**columns, **{each.column: each.name for each in doubts}}, {})
    for each in doubts:
        yield Change(Kind.COLUMN_DROPPED, each.column) if each.column else Change(Kind.TABLE_DROPPED, each.table)


def _effect(key: ForeignKey, columns: tuple[str, ...], parent: str) -> tuple[object, ...]:
    return columns, parent, key.on_delete, key.on_update, key.deferrable


def holds_all_of(new: Column, old: Column) -> bool:
    """Whether every value of one column stays the same in another.  They may be of different databases."""
    if (old.kind, new.kind) == ("integer", "decimal"):
        return new.size is None or new.size - (new.scale or 0) >= DIGITS.get(old.size or 8, 20) - (old.size == 8)
    if new.kind != old.kind or new.has_zone != old.has_zone:
        return False
    if new.kind == "integer":
        extra = (new.size or 8) - (old.size or 8)
        return extra >= 0 if new.unsigned == old.unsigned else old.unsigned and extra > 0
    if new.kind in ("time", "datetime"):
        return (new.scale or 0) >= (old.scale or 0)
    if new.kind not in ("text", "bytes", "float", "decimal"):
        return new.kind != "other"
    if new.size is None or old.size is None:
        return new.size is None
    more_digits = (new.scale or 0) - (old.scale or 0)
    return 0 <= more_digits <= new.size - old.size
