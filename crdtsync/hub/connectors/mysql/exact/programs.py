"""The views, routines, triggers, events and sequences of a database, as another database can have them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

import pymysql

from crdtsync.hub.connectors.mysql import guards
from crdtsync.hub.connectors.mysql.database import DENIED, Database, error_number, quote
from crdtsync.hub.connectors.mysql.exact.tables import MySQLObject
from crdtsync.hub.connectors.mysql.replacement import original_name
from crdtsync.hub.connectors.mysql.tables import Relation
from crdtsync.hub.connectors.sql.definitions import mentioned
from crdtsync.hub.connectors.sql.tokens import tokens
from crdtsync.hub.kit.catalogue import OWN_PREFIXES, ObjectId

ROUTINES = """
    SELECT lower(routine_type), routine_name FROM information_schema.routines WHERE routine_schema = database()
    ORDER BY 1, 2
"""
TRIGGERS = """
    SELECT trigger_name, event_object_table, action_statement FROM information_schema.triggers
    WHERE trigger_schema = database() ORDER BY event_object_table, action_order, trigger_name
"""
EVENTS = "SELECT event_name FROM information_schema.events WHERE event_schema = database() ORDER BY 1"
NAME = r"""`(?:[^`]|``)*`|"(?:[^"]|"")*"|'(?:[^']|'')*'|[\w$.%-]+"""
DEFINER = re.compile(rf"(CREATE (?:ALGORITHM=\w+ )?)DEFINER=(?:{NAME})(?:@(?:{NAME}))? ")
GONE = (1146, 1305, 1356, 1360)  # errors: it has just been dropped, or uses what has been


class Programs:
    """An object without statements is one whose definition the user may not read, or that is being replaced."""

    def __init__(self, db: Database, tables: Mapping[str, Relation], kinds: Mapping[str, str]) -> None:
        """Both are by name.  `kinds` has the views and sequences too, as SHOW FULL TABLES says."""
        self._db, self._tables = db, {name.lower(): table for name, table in tables.items()}
        self._views = [ObjectId("view", name) for name, kind in kinds.items() if kind == "VIEW"]
        self._sequences = [ObjectId("sequence", name) for name, kind in kinds.items() if kind == "SEQUENCE"]
        routines = [ObjectId(kind, name) for kind, name in db.texts(ROUTINES)]
        self._routines = [id for id in routines if not id.name.startswith(OWN_PREFIXES)]
        self._sources = {name: ObjectId.of_table(table.label) for name, table in self._tables.items()}
        self._sources |= {id.name.lower(): id for id in self._views}
        self._callable = {id.name.lower(): id for id in self._routines}
        self._names = {*self._sources, *self._callable, *(id.name.lower() for id in self._sequences)}

    def objects(self) -> Iterator[MySQLObject]:
        yield from map(self._sequence, self._sequences)
        for id in self._routines:
            _, sql_mode, text, _, collation, *_ = self._shown(id)
            yield self._program(id, text, sql_mode, collation)
        for id in self._views:
            _, text, _, collation, *_ = self._shown(id)
            yield self._program(id, text, "", collation)
        for name, table in self._triggers():
            if not name.startswith(OWN_PREFIXES) and table.lower() in self._tables:
                id = ObjectId("trigger", name, self._tables[table.lower()].label)
                _, sql_mode, text, _, collation, *_ = self._shown(id)
                yield self._program(id, text and guards.unguarded(text, sql_mode), sql_mode, collation)
        for (name,) in self._db.texts(EVENTS):  # in two databases it would do its work twice
            yield MySQLObject(ObjectId("event", name), (), namespace=None)

    def portable(self, text: str, sql_mode: str = "") -> str:
        """Without the name of its database before that database's objects, and before itself."""
        home = self._db.address.database.lower()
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

    def _triggers(self) -> list[tuple[str, str]]:
        """Return their names and tables.  One whose guard is being changed is missing for a moment, but has a spare."""
        rows = self._db.texts(TRIGGERS)
        return list(dict.fromkeys((original_name(body or "") or name, table) for name, table, body in rows))

    def _shown(self, id: ObjectId) -> list[str]:
        try:
            row = self._db.show_create(id.kind.upper(), quote(id.name))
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
