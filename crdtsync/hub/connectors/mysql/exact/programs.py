"""The views, routines, triggers, events and sequences of a database, as another database can have them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

import pymysql

from crdtsync.hub.connectors.mysql import guards, queries
from crdtsync.hub.connectors.mysql.database import DENIED, error_number
from crdtsync.hub.connectors.mysql.exact.tables import MySQLObject
from crdtsync.hub.connectors.mysql.reader import Reader
from crdtsync.hub.connectors.mysql.replacement import original_name
from crdtsync.hub.connectors.mysql.tables import Relation
from crdtsync.hub.connectors.sql.definitions import mentioned
from crdtsync.hub.connectors.sql.tokens import tokens
from crdtsync.hub.kit.catalogue import OWN_PREFIXES, ObjectId

NAME = r"""`(?:[^`]|``)*`|"(?:[^"]|"")*"|'(?:[^']|'')*'|[\w$.%-]+"""
DEFINER = re.compile(rf"(CREATE (?:ALGORITHM=\w+ )?)DEFINER=(?:{NAME})(?:@(?:{NAME}))? ")
SHOWN = ("sequence", "function", "procedure", "view", "trigger")
GONE = (1146, 1305, 1356, 1360)  # errors: it has just been dropped, or uses what has been


def expect_programs(reader: Reader, earlier: Iterable[MySQLObject]) -> None:
    """Have the look's next request list them, and show those that were there at the last reading."""
    home = reader.db.address.database
    reader.expect([queries.ROUTINES, queries.triggers(home), queries.within(queries.EVENTS, home)])
    shown = (each.id for each in earlier if each.id.kind in SHOWN and each.statements)
    reader.expect(reader.showing(id.kind, (home, id.name)) for id in shown)


class Programs:
    """An object without statements is one whose definition the user may not read, or that is being replaced."""

    def __init__(self, reader: Reader, tables: Mapping[str, Relation], kinds: Mapping[str, str]) -> None:
        """Both are by name.  `kinds` has the views and sequences too, as `Reader.kinds` says."""
        self._reader, self._home = reader, reader.db.address.database
        self._tables = {name.lower(): table for name, table in tables.items()}
        self._views = [ObjectId("view", name) for name, kind in kinds.items() if kind == "VIEW"]
        self._sequences = [ObjectId("sequence", name) for name, kind in kinds.items() if kind == "SEQUENCE"]
        listed = reader.rows(queries.ROUTINES)
        routines = [ObjectId(kind.lower(), name) for home, name, kind in listed if home.lower() == self._home.lower()]
        self._routines = [id for id in routines if not id.name.startswith(OWN_PREFIXES)]
        self._sources = {name: ObjectId.of_table(table.label) for name, table in self._tables.items()}
        self._sources |= {id.name.lower(): id for id in self._views}
        self._callable = {id.name.lower(): id for id in self._routines}
        self._names = {*self._sources, *self._callable, *(id.name.lower() for id in self._sequences)}

    def objects(self) -> Iterator[MySQLObject]:
        triggers = self._triggers()
        shown = (*self._sequences, *self._routines, *self._views, *triggers)
        self._reader.expect(self._reader.showing(id.kind, (self._home, id.name)) for id in shown)
        yield from map(self._sequence, self._sequences)
        for id in self._routines:
            _, sql_mode, text, _, collation, *_ = self._shown(id)
            yield self._program(id, text, sql_mode, collation)
        for id in self._views:
            _, text, _, collation, *_ = self._shown(id)
            yield self._program(id, text, "", collation)
        for id in triggers:
            _, sql_mode, text, _, collation, *_ = self._shown(id)
            yield self._program(id, text and guards.unguarded(text, sql_mode), sql_mode, collation)
        for (name,) in self._reader.rows(queries.within(queries.EVENTS, self._home)):  # a copy would repeat its work
            yield MySQLObject(ObjectId("event", name), (), namespace=None)

    def portable(self, text: str, sql_mode: str = "") -> str:
        """Without the name of its database before that database's objects, and before itself."""
        home = self._home.lower()
        if home not in text.lower():
            return text
        found, namesake = tokens(text, guards.lexicon_of(sql_mode)), self._tables.get(home)
        columns = {name.lower() for name in namesake.columns} if namesake else set()
        for place in reversed(range(1, len(found) - 2)):
            before, first, dot, second = found[place - 1 : place + 3]
            is_object = before.word == "TRIGGER" or (second.name in self._names and second.name not in columns)
            if (first.name, dot.word) == (home, ".") and before.word != "." and is_object:
                text = text[: first.start] + text[second.start :]
        return text

    def _triggers(self) -> list[ObjectId]:
        """One whose guard is being changed is missing for a moment, but has a spare."""
        entries = self._reader.triggers(self._home)
        tables = {original_name(each.body or "") or each.name: self._tables.get(each.table.lower()) for each in entries}
        return [
            ObjectId("trigger", name, table.label)
            for name, table in tables.items()
            if table is not None and not name.startswith(OWN_PREFIXES)
        ]

    def _shown(self, id: ObjectId) -> list[str]:
        try:
            row = self._reader.show_create(id.kind, (self._home, id.name))
        except pymysql.MySQLError as error:
            if error_number(error) not in (*DENIED, *GONE):
                raise
            return [""] * 5
        return [value or "" for value in row]

    def _program(self, id: ObjectId, text: str, sql_mode: str, collation: str) -> MySQLObject:
        if definer := DEFINER.match(text):
            text = definer[1] + text[definer.end() :]
        text = self.portable(text, sql_mode)
        used = mentioned(tokens(text, guards.lexicon_of(sql_mode)), self._sources, self._callable)
        needs = dict.fromkeys([*([ObjectId.of_table(id.table)] if id.table else []), *used])
        needs.pop(id, None)
        statements = (text,) if text else ()
        return MySQLObject(id, statements, tuple(needs), definition=text, sql_mode=sql_mode, collation=collation)

    def _sequence(self, id: ObjectId) -> MySQLObject:
        """Its position is left to `schema/tables/sequences.py`."""
        text = self._shown(id)[1]
        return MySQLObject(id, (text,) if text else ())
