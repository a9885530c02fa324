"""Reads the objects of a schema, names them, and finds what each of them needs."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TypeVar
from weakref import WeakKeyDictionary

import msgspec

from crdtsync.hub.connectors.postgres import guards
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.own_identities import OwnIdentities
from crdtsync.hub.connectors.postgres.schema import extensions, queries, relations, rights
from crdtsync.hub.connectors.postgres.schema.entries import GUARDED_KINDS, Entry, PostgresObject
from crdtsync.hub.kit.catalogue import OWN_PREFIXES, ObjectId
from crdtsync.hub.kit.rights import Access

T = TypeVar("T")

ATTEMPTS = 3
# Definitions are read with an empty search path.  A table's resource depends on the real one, which is kept aside.
WITHOUT_PATH = "SELECT set_config('crdtsync.path', current_schemas(true)::text, true); SET LOCAL search_path = ''"
RESOURCES = f"""
    SELECT json_object_agg(concat_ws('/', x.tableoid, x.oid), CASE WHEN strpos(relname, '.') = 0 AND nspname = (
            SELECT name FROM unnest(current_setting('crdtsync.path')::name[]) WITH ORDINALITY path (name, place)
            JOIN pg_namespace s ON s.nspname = name JOIN pg_class c ON (c.relname, c.relnamespace) = (x.relname, s.oid)
            ORDER BY place LIMIT 1
        ) THEN relname::text ELSE nspname || '.' || relname END)
    FROM pg_class x JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p') AND x.oid >= {queries.FIRST_USER_OID}"""
RELATION_KINDS = ("table", "partition", "unlogged table", "view", "materialized view")
NAME = r'(?:"[^"]+"|\w+)'
NAMED_RELATION = re.compile(rf"\b(?:into|update|from|join)\s+(?:only\s+)?(?:({NAME})\.)?({NAME})", re.IGNORECASE)
REMARK = re.compile(r"--[^\n]*|/\*.*?\*/", re.DOTALL)

# The parameter is the moment of the last answer.  Nothing has changed while no transaction has ended.
VERSION = f"""
    SELECT moment, CASE WHEN moment != $1::text THEN ({queries.VERSION}) END,
        ARRAY(SELECT name FROM ({extensions.COPIED}) copied)
    FROM concat(hashtextextended(concat(pg_postmaster_start_time(), pg_current_snapshot()), 0)) moment"""

_versions = WeakKeyDictionary[Database, tuple[str, str]]()  # a moment, and the version at that moment


def version(db: Database) -> str:
    """Return `Catalogue.schema_version`.  A transaction's own changes do not show in the moment."""
    seen, found = ("", "") if db.in_transaction else _versions.get(db, ("", ""))
    ((moment, changed, tables),) = db.prepared("crdtsync_schema", VERSION, seen)
    if changed is not None:
        found = changed + extensions.version_of_rows(db, tables)
        _versions[db] = "" if db.in_transaction else moment, found
    return found


def read_objects(db: Database, identities: OwnIdentities | None = None) -> list[PostgresObject]:
    """The server has no definition for what somebody drops or replaces while it is being read.

    `identities` tell the hub's replica identities from those of a person.
    """
    for _ in range(ATTEMPTS):
        entries, dependencies, access = _read(db)
        described = [entry for entry in entries if entry.create[:1] != [None]]
        if len(described) == len(entries):
            break
    users = [entry for entry in described if not _is_foreign(entry)]
    return Schema(_with_own_identities(users, identities) if identities else users, dependencies).objects(access)


def _with_own_identities(entries: Iterable[Entry], identities: OwnIdentities) -> list[Entry]:
    """Mark the hub's replica identities, and leave out those for counters, which are no part of the schema.

    The hub records one before it sets it, so the records have to be read after the entries.
    """
    settings = {f"replica identity/{oid}": setting for oid, setting in identities.settings().items()}
    for_counters = {f"replica identity/{oid}" for oid in identities.tables_with_old_rows()}
    kept = [entry for entry in entries if entry.address not in for_counters]
    for entry in kept:
        if (setting := settings.get(entry.address)) and str(entry.create[0]).endswith(f" IDENTITY {setting}"):
            entry.own_identity = setting
    return kept


def _read(db: Database) -> tuple[list[Entry], list[tuple[str, str, bool]], dict[str, Access]]:
    """It is one statement, so all objects are from one snapshot."""
    lists = map(_as_json, [extensions.COPIED, relations.RELATIONS, *queries.BEFORE_TABLES, *queries.AFTER_TABLES])
    values = [f"({query})" for query in (RESOURCES, queries.DEPENDENCIES, rights.query())]
    (row,) = db.texts(f"{WITHOUT_PATH}; SELECT {', '.join([*values, *lists])}")
    if db.in_transaction:
        db.query("SET LOCAL search_path TO DEFAULT")
    resources, dependencies, access, copied, tables, *others = row
    between: list[Entry] = []
    for table in _decoded(copied, list[dict[str, str]]):
        ((text,),) = db.texts(f"SELECT {_as_json(extensions.query_of_rows(**table))}")
        between += _decoded(text, list[Entry])
    found = {each.address: each for each in _decoded(tables, list[relations.Relation])}
    between += relations.entries_of(found, _decoded(resources or "{}", dict[str, str]))
    groups = [_decoded(text, list[Entry]) for text in others]
    groups.insert(len(queries.BEFORE_TABLES), between)
    entries = [entry for group in groups for entry in group]
    return entries, _decoded(dependencies or "[]", list[tuple[str, str, bool]]), rights.decoded(access)


def _as_json(query: str) -> str:
    return f"(SELECT coalesce(json_agg(q), '[]') FROM ({query}) q)"


def _decoded(text: str, kind: type[T]) -> T:
    """In an SQL_ASCII database, a byte that is no character becomes a question mark."""
    return msgspec.json.decode(text.encode(errors="replace"), type=kind)


def _is_foreign(entry: Entry) -> bool:
    """Whether it is the server's or the hub's."""
    names = (entry.word or entry.name, entry.namespace or "")
    return names[1].startswith("pg_") or any(name.startswith(OWN_PREFIXES) for name in names)


class Schema:
    def __init__(self, entries: Sequence[Entry], dependencies: Sequence[tuple[str, str, bool]]) -> None:
        self._entries = {entry.address: entry for entry in entries}
        self._wholes = {address: other for address, other, is_part in dependencies if is_part}
        self._wholes |= {entry.address: whole.address for entry in entries if (whole := self._extension_of(entry))}
        self._entries = {address: entry for address, entry in self._entries.items() if not self._extension_of(entry)}
        self._ids: dict[str, ObjectId | None] = {}
        self._needs: dict[str, list[str]] = defaultdict(list)
        self._belongings: dict[str, list[Entry]] = defaultdict(list)
        self._by_word: dict[str, list[Entry]] = defaultdict(list)
        for address, other, _ in dependencies:
            if (entry := self._find(address)) and (entry.kind != "extension" or entry.address == address):
                self._needs[entry.address].append(other)
        for entry in self._entries.values():
            if owner := self._find(entry.owner):
                self._belongings[owner.address].append(entry)
            if entry.word:
                self._by_word[entry.word].append(entry)

    def objects(self, access: Mapping[str, Access]) -> list[PostgresObject]:
        """What belongs to a table follows it at once, so that they can be created together."""
        found = [self._object(entry, id, access) for entry in self._entries.values() if (id := self._id(entry))]
        first: dict[str, int] = {}
        places = {each.id: first.setdefault(each.id.table, n) if each.id.table else n for n, each in enumerate(found)}
        return sorted(found, key=lambda each: places[each.id])

    def _find(self, address: str) -> Entry | None:
        """The entry with this address, or that of which it is a part, such as the table of a row type."""
        if (entry := self._entries.get(address)) or not address:
            return entry
        if address.count("/") == 2:
            return self._find(address.rpartition("/")[0])
        return self._find(self._wholes.get(address, ""))

    def _extension_of(self, entry: Entry) -> Entry | None:
        """The extension that brings it with one of its tables or types, as it does a primary key or an enum's value.

        The server records only the table or the type as a member of the extension.
        """
        owner = self._find(entry.owner)
        return owner if owner and owner.kind == "extension" and owner.address != entry.owner else None

    def _id(self, entry: Entry) -> ObjectId | None:
        """None if it belongs to something that is not copied."""
        if entry.address not in self._ids:
            self._ids[entry.address] = self._new_id(entry)
        return self._ids[entry.address]

    def _new_id(self, entry: Entry) -> ObjectId | None:
        if not entry.owner:
            return ObjectId.of_table(entry.table) if entry.table else ObjectId(entry.kind, entry.name)
        owner = self._find(entry.owner)
        if owner is None or (whole := self._id(owner)) is None:
            return None
        is_unique = owner.kind == "table" or entry.kind in ("partition", "comment")
        return ObjectId(entry.kind, entry.name if is_unique else f"{entry.name} of {owner.name}".strip(), whole.table)

    def _object(self, entry: Entry, id: ObjectId, access: Mapping[str, Access]) -> PostgresObject:
        owner, belongings = self._find(entry.owner), self._belongings[entry.address]
        parts = [each for each in belongings if each.is_part]
        statements = [*entry.create, *(text for each in parts if each.kind == "primary key" for text in each.create)]
        inside = {each.address for each in (entry, *parts)}
        needs = [other for each in (entry, *parts) for other in self._needed(each) if other.address not in inside]
        uses = [*belongings, *self._named_by(entry)] if not id.table else []
        create = tuple(filter(None, statements))
        return PostgresObject(
            id,
            create,
            self._ids_of(needs),
            part_of=self._id(owner) if owner and entry.is_part else None,
            waits=entry.waits,
            definition=_definition(entry, create),
            namespace=entry.namespace,
            uses=self._ids_of(uses),
            spares_old_rows=_definition(entry, create).endswith(" NOT VALID"),
            replace=tuple(filter(None, entry.replace)),
            drop=entry.drop,
            attribute=entry.attribute,
            relation=owner.name if owner and owner.kind in RELATION_KINDS else "",
            access=access.get(entry.address),
            own_identity=entry.own_identity,
        )

    def _ids_of(self, entries: Iterable[Entry]) -> tuple[ObjectId, ...]:
        return tuple(dict.fromkeys(id for entry in entries if (id := self._id(entry))))

    def _needed(self, entry: Entry) -> list[Entry]:
        addresses = [entry.owner, *entry.needs, *self._needs[entry.address]]
        found = [other for address in addresses if (other := self._find(address))]
        if entry.kind == "foreign key":  # its parent may be a table of the target's own, whose key has another name
            found = [other for other in found if other.kind in ("column", "extension", *RELATION_KINDS)]
            found += [table for other in found if other.kind == "column" and (table := self._find(other.owner))]
        if entry.kind == "trigger":  # without the tables that it works on, it would fail every write
            found += [table for function in found if function.body for table in self._relations_in(function)]
        return found

    def _named_by(self, function: Entry) -> Iterator[Entry]:
        """What its body may use.  The server does not record that."""
        words = dict.fromkeys(map(_unquoted, re.findall(NAME, function.body)))
        for word in words:
            for other in self._by_word.get(word, ()):
                if other.kind != "table" and _is_in_reach(other, function, words):
                    yield other

    def _relations_in(self, function: Entry) -> Iterator[Entry]:
        for schema, word in NAMED_RELATION.findall(REMARK.sub("", function.body)):
            for other in self._by_word.get(_unquoted(word), ()):
                is_meant = other.namespace == _unquoted(schema) if schema else other.table == other.word
                if other.kind == "table" and is_meant:
                    yield other


def _definition(entry: Entry, statements: Sequence[str]) -> str:
    if entry.kind in GUARDED_KINDS:  # a guard is no change, but the server then puts other brackets around a condition
        return re.sub(r"[()\s]", "", "; ".join([guards.unguarded(statements[0]), *statements[1:]]))
    return "; ".join(statements) if entry.definition is None else entry.definition


def _unquoted(name: str) -> str:
    return name[1:-1] if name.startswith('"') else name.lower()


def _is_in_reach(entry: Entry, function: Entry, words: Mapping[str, None]) -> bool:
    return entry.namespace in (function.namespace, "public") or entry.namespace in words
