"""The text of a hub file that connects whole databases."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec.structs import asdict

from crdtsync.hub.config.editor import literal
from crdtsync.hub.config.flow_groups import DEFAULT_SCHEMA, matches
from crdtsync.hub.schema.setup.addresses import Address
from crdtsync.hub.schema.setup.entities import Subject
from crdtsync.hub.schema.setup.selection import Selection
from crdtsync.hub.schema.setup.structures import may_merge
from crdtsync.hub.schema.setup.targets import Placement, Target
from crdtsync.hub.spec import NO_KEY

Value = str | bool | float | Sequence[str] | Mapping[str, "Value"]

# Other kinds arrive as the same value from every database.  SQLite returns a float for a decimal.
FIELD_TYPES = {"decimal": "decimal", "other": "string"}
LINE_LENGTH = 120
LAKE_KEYS: dict[str, Value] = {"mode": "current", "every": "10s"}
HEADER = """\
# A crdtsync hub file, written by `crdtsync hub init`.  You can edit it.
#
#   crdtsync hub check FILE           tests the file and each connection
#   crdtsync hub plan FILE            shows what a start would create, change and delete
#   crdtsync start DIR --hub FILE     runs it, and keeps its state in DIR
#   crdtsync hub status               shows how it is doing
#
# Paths are relative to this file.  In any text, ${NAME} is replaced by that environment variable.
"""
OVERTAKE = "overtake = true  # a row that the application keeps locked holds up only the changes that depend on it"
LOCKING_ROWS = ("postgres", "mysql", "mariadb")  # types of system
RANGES = 'ids = "ranges"  # a row has the same id in all such databases, even if its entity has local ids'
OFFICE = "[hub]\nsites = true  # databases of any kind join with `crdtsync hub invite`, so new tables get local ids too"
EQUAL_IDS = "equal_ids = true  # a row has the same id at each such site whose database can keep its new ids apart"
FLOWS = """\
# entity = "*" stands for every entity that has no flow of its own in the system.
# new_tables makes an entity of each table that a migration adds.  The known_tables are copied only if they have one.
# table_like creates missing tables like those of that system, and adds their new columns.
# schema = "whole" also copies their indexes, constraints, types, views, functions and triggers, and follows migrations.
# follow_renames gives those tables and their columns the new names that a migration gives them in that system.
# follow_drops drops what a migration drops there, and saves its data until you run `crdtsync hub discard`."""
LAKE = """\
# mode = "history" keeps every version of a row, with the times between which it was valid.
# every is the time between two commits to a table.  A longer one rewrites fewer files."""
ENTITIES = """\
# An entity for each table.  Remove one to leave its table out.  key = "*" is for a table without a key."""
ONE_WAY = "# A framework notes its migrations in these tables, so they are copied one way."
TWO_WAY = """\
# The latest edit of a field wins, unless the field names another policy, as in: fields.price = { merge = "manual" }
# With ids = "ranges", a row has the same id everywhere, and each database takes new ids from a range of its own.
# With ids = "interleaved", it is the same too. One database makes the ids 1, 11, 21, and another 2, 12, 22.
# With ids = "local", each database numbers its new rows itself, and the hub translates the foreign keys.
# Two different rows under one key wait for a person.  With key_clash = "merge" they become one, as suits a cache.
# With writer = "SYSTEM", the hub reports a write in any other system. Use it for trees and tables of counters.
# With ask_above = N, the source wins if rows with the ids 1 to N differ at the first start.  false stands for all."""


def systems_text(
    addresses: Sequence[Address],
    *,
    insecure: bool,
    written: Sequence[Address] = (),
    ranged: Sequence[str] = (),
    replica_identity: bool = True,
    two_way: bool = False,
) -> str:
    """`written` are those of the addresses that the hub writes to.  `replica_identity`: some may lack a key.

    `ranged` are the names from `entities.ranged_systems`.
    """
    tables = []
    for address in addresses:
        settings = address.settings(insecure=insecure)
        is_read = address is addresses[0] or addresses[0] in written
        if address.type == "postgres" and is_read and replica_identity:
            settings["set_replica_identity"] = True
        lines = [f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in settings.items()]
        lines += [OVERTAKE] if two_way and address.type in LOCKING_ROWS else []
        lines += [RANGES] if address.name in ranged else []
        tables.append("\n".join([f"[systems.{address.name}]", *lines]))
    return "\n\n".join(tables)


def hub_text(
    systems: str,
    source: Address,
    selection: Selection,
    subjects: list[Subject],
    targets: list[Target],
    two_way: bool,
    has_equal_ids: bool,
) -> str:
    reading = {"system": source.name, "entity": "*", "direction": "both" if two_way else "in"}
    flows = [_table("[[flows]]", reading) + _new_tables(selection)]
    if two_way and (one_way := [subject.name for subject in subjects if subject.is_one_way]):
        keys: dict[str, Value] = {"system": source.name, "entity": one_way, "direction": "in"}
        flows.append(f"{ONE_WAY}\n{_table('[[flows]]', keys)}")
    for target in targets:
        flows += [LAKE] if target.address.is_lake else []
        flows += _target_flows(target, source, subjects, "both" if two_way else "out")
    entities = [entity_text(subject) for subject in subjects]
    comment = f"{ENTITIES}\n{TWO_WAY}" if two_way else ENTITIES
    office = [] if targets else [f"{OFFICE}\n{EQUAL_IDS}" if has_equal_ids else OFFICE]
    return "\n\n".join([HEADER.rstrip(), *office, systems, FLOWS, *flows, comment, *entities]) + "\n"


def _new_tables(selection: Selection) -> str:
    """Further lines of the source's flow."""
    if not (patterns := selection.patterns):
        return ""
    lines = ["known_tables = ["]
    for table in selection.tables:
        if any(matches(table, pattern) for pattern in patterns):
            item = f" {_value(table.name)},"
            if len(lines) == 1 or len(lines[-1] + item) > LINE_LENGTH:
                lines.append("   ")
            lines[-1] += item
    return "\n".join(["", f"new_tables = {_value(patterns == [DEFAULT_SCHEMA] or patterns)}", *lines, "]"])


def _target_flows(target: Target, source: Address, subjects: list[Subject], direction: str) -> Iterator[str]:
    def flow(entity: Value, own: Mapping[str, Value]) -> str:
        keys = {"system": target.address.name, "entity": entity, "direction": direction, **own}
        keys |= {"table_like": source.name, "schema": "whole", "follow_renames": True, "follow_drops": True}
        if target.address.is_lake:
            del keys["schema"]
            keys |= LAKE_KEYS
        return _table("[[flows]]", keys)

    differences = {each.subject.name: _differences(each) for each in target.placements}
    for name in (each.subject.name for each in target.placements if each.subject.is_one_way and direction == "both"):
        differences[name]["direction"] = "out"
    yield flow("*", {"except": [subject.name for subject in subjects if subject.name not in differences]})
    yield from (flow(name, own) for name, own in differences.items() if own)


def wildcard_text(target: Address, source: Address, direction: str) -> str:
    """Return a target's flow with "*", without any exceptions."""
    return next(_target_flows(Target(target), source, [], direction))


def _differences(placement: Placement) -> dict[str, Value]:
    """The keys in which a target's flow differs from the source's."""
    subject, columns = placement.subject, placement.columns
    own: dict[str, Value] = {} if placement.resource == subject.table.name else {"resource": placement.resource}
    if (key := tuple(columns[name] for name in subject.key)) != subject.key:
        own["key"] = _one_or_list([path_of(name) for name in key])
    others = [each.name for each in subject.table.columns if each.name not in subject.key]
    if any(columns.get(name) != name for name in others) or (placement.has_own_columns and not subject.key):
        own["map"] = {name: path_of(theirs) for name, theirs in columns.items() if name not in subject.key}
    return own


def entity_text(subject: Subject) -> str:
    keys: dict[str, Value] = {
        "resource": subject.table.name,
        "key": _one_or_list([path_of(name) for name in subject.key]) or NO_KEY,
        "ids": "" if subject.ids == "shared" else subject.ids,
        "key_clash": "merge" if may_merge(subject) else "",
    }
    lines = [_table(f"[entities.{subject.name}]", keys), *_foreign_keys(subject)]
    lines += [] if subject.ask_above == 0 else [f"ask_above = {_value(subject.ask_above or False)}"]
    for column in subject.table.columns:
        is_loose = column.kind == "other" and column.dialect == "sqlite"  # it takes values of any type
        if column.kind in FIELD_TYPES and not (is_loose or column.name in (*subject.key, *subject.foreign_keys)):
            lines.append(f"fields.{_key(column.name)} = {_value({'type': FIELD_TYPES[column.kind]})}")
    return "\n".join(lines)


def _foreign_keys(subject: Subject) -> list[str]:
    """An inline table cannot be extended, so the longer ones have a line each."""
    if not subject.loose_keys:
        return [f"foreign_keys = {_value(subject.foreign_keys)}"] if subject.foreign_keys else []
    values: dict[str, Value] = dict(subject.foreign_keys)
    for column, key in subject.loose_keys.items():
        values[column] = {name: value for name, value in asdict(key).items() if value}
    return [f"foreign_keys.{_key(column)} = {_value(value)}" for column, value in values.items()]


def entity_keys(subject: Subject) -> dict[str, Any]:
    """Its `[entities.NAME]` table, as a reader of TOML sees it."""
    keys: dict[str, Any] = tomllib.loads(entity_text(subject))["entities"][subject.name]
    return keys


def flow_keys(placement: Placement) -> dict[str, Any]:
    """Likewise, the keys that it needs beyond those of the target's flow with "*"."""
    return tomllib.loads(_table("", _differences(placement)))


def _one_or_list(names: Sequence[str]) -> Value:
    return names[0] if len(names) == 1 else names


def path_of(column: str) -> str:
    """A column in JMESPath."""
    return column if re.fullmatch(r"[A-Za-z_]\w*", column, re.ASCII) else json.dumps(column, ensure_ascii=False)


def _table(header: str, keys: Mapping[str, Value]) -> str:
    return "\n".join([header, *assignments(keys)])


def assignments(keys: Mapping[str, Value], *, with_empty: bool = False) -> list[str]:
    return [f"{_key(key)} = {_value(value)}" for key, value in keys.items() if value or with_empty]


def _key(name: str) -> str:
    return name if re.fullmatch(r"[\w-]+", name, re.ASCII) else _string(name)


def _value(value: Value) -> str:
    if isinstance(value, int | float):
        return json.dumps(value)
    if isinstance(value, str):
        return _string(literal(value))
    if isinstance(value, Mapping):
        return (
            "{ " + ", ".join(f"{_key(key)} = {_value(item)}" for key, item in value.items()) + " }" if value else "{}"
        )
    return "[" + ", ".join(map(_value, value)) + "]"


def _string(text: str) -> str:
    if '"' in text and "'" not in text and text.isprintable():
        return f"'{text}'"
    return json.dumps(text, ensure_ascii=False).replace("\x7f", "\\u007f")
