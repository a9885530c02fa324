"""Reads the application's triggers, and the columns that stamp themselves with ON UPDATE."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from functools import cache, partial
from typing import Any

from crdtsync.hub.connectors.mysql import guards, queries
from crdtsync.hub.connectors.mysql.database import DENIED, Ignoring, quote, unavailable_on_error
from crdtsync.hub.connectors.mysql.replacement import Definition, Replacer, account_of, creation_obstacle
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.sql.tokens import find, tokens
from crdtsync.hub.connectors.sql.trigger_bodies import Body, Name, body_of
from crdtsync.hub.kit.triggers import Trigger, Triggers

NO_SUCH_ROUTINE = 1305
MAY_SEE = re.compile(r"GRANT (?:[^`]*, )?(?:ALL PRIVILEGES|TRIGGER)\b[^`]*? ON (?P<database>\*|`(?:[^`]|``)*`)\.")


class MySQLTriggers(Triggers):
    """Those in the databases that have tables of flows."""

    def __init__(self, schema: Schema) -> None:
        self._reader, self._tables, self._flows = schema.reader, schema.tables, schema.flows

    def _databases(self) -> list[str]:
        return sorted({self._tables.name_of(flow.resource)[0] for flow in self._flows})

    def version(self) -> object:
        with unavailable_on_error(), self._reader.one_look():
            checksums = [queries.within(queries.PROGRAM_CHECKSUMS, each) for each in self._databases()]
            self._reader.expect(checksums)
            return [self._reader.grants(), *map(self._reader.rows, checksums)]

    def unchanged_since(self, version: list[Any]) -> Iterator[str]:
        """Yield conditions that hold while the user sees the triggers and routines of a `version`."""
        for database, rows in zip(self._databases(), version[1:], strict=True):
            total = sum(int(count) + int(checksum or 0) for count, checksum in rows)
            checksums = queries.within(queries.PROGRAM_CHECKSUMS, database)
            yield f"(SELECT sum(n + coalesce(crc, 0)) FROM ({checksums}) programs) = {total}"

    def read(self, resources: Collection[str]) -> list[Trigger]:
        with unavailable_on_error(), self._reader.one_look():
            names = {_lower(self._tables.name_of(resource)): resource for resource in resources}
            return [trigger for database in self._databases() for trigger in self._read(database, names)]

    def set_guard(self, trigger: Trigger, *, is_wanted: bool) -> None:
        with unavailable_on_error():
            Replacer(self._reader, trigger.address).set_guard(trigger.name, is_wanted=is_wanted)

    def obstacle(self, trigger: Trigger) -> str:
        with unavailable_on_error():
            return Replacer(self._reader, trigger.address).obstacle(trigger.name)

    def creation_obstacle(self) -> str:
        with unavailable_on_error():
            return creation_obstacle(self._reader)

    def recover(self) -> None:
        with unavailable_on_error():
            for database in self._databases():
                Replacer(self._reader, database).recover()

    def lacking_privilege(self) -> str:
        with unavailable_on_error(), self._reader.one_look():
            grants = (MAY_SEE.match(grant) for grant in self._reader.grants())
            granted = [match["database"] for match in grants if match]
            hidden = [name for name in self._databases() if not any(_covers(each, name) for each in granted)]
            user = account_of(self._reader.user())
        return " ".join(f"GRANT TRIGGER ON {quote(name)}.* TO {user};" for name in hidden)

    def may_change_new_rows(self, table: Name) -> bool:
        """Also true if the user cannot see all triggers."""
        with self._reader.one_look():
            self._reader.expect([queries.GRANTS, queries.USER])
            kinds = {(each.timing, each.event) for each in self._reader.triggers(*table)}
            return ("BEFORE", "INSERT") in kinds or bool(self.lacking_privilege())

    def _read(self, database: str, resources: dict[Name, str]) -> Iterator[Trigger]:
        def tables(name: Name) -> list[str]:
            name = _lower((name[0] or database, name[1]))
            return [resources.get(name) or (name[1] if name[0] == database.lower() else ".".join(name))]

        self._reader.expect([queries.triggers(database), queries.ROUTINES, queries.within(queries.KINDS, database)])
        for table, column in self._reader.rows(queries.within(queries.STAMPED_COLUMNS, database)):
            yield Trigger(column, tables(("", table))[0], frozenset(["UPDATE"]), "column", frozenset([column.lower()]))
        definitions = Replacer(self._reader, database).definitions()
        if not definitions:
            return
        views = {name.lower() for name, kind in self._reader.kinds(database).items() if kind == "VIEW"}
        routines = defaultdict[Name, list[tuple[str, Name]]](list)
        for schema, name, kind in self._reader.rows(queries.ROUTINES):
            routines[_lower((schema, name))].append((kind, (schema, name)))
        bodies = cache(partial(self._routines_called, database, routines))
        for each in definitions:
            body = _body_of_trigger(each).with_routines(bodies)
            for view in sorted(views.intersection(name[1] for name, _, _ in body.changes)):
                body.unreadable = f"it writes through the view {view}"
            yield Trigger(
                each.name,
                tables(("", each.table))[0],
                frozenset([each.event]),
                stamps=frozenset(body.stamps if each.timing == "BEFORE" else ()),
                changes=body.table_changes(tables),
                unreadable=body.unreadable,
                is_guarded=guards.unguarded(each.text, each.sql_mode) != each.text,
                address=database,
                check=body.check("mysql", may_stamp=each.timing == "BEFORE"),
            )

    def _routines_called(
        self, database: str, routines: dict[Name, list[tuple[str, Name]]], name: Name
    ) -> Sequence[Body]:
        return [self._routine(*each) for each in routines.get((name[0] or database.lower(), name[1]), ())]

    def _routine(self, kind: str, name: Name) -> Body:
        """Only its definer may read it, or a user with a global privilege."""
        with Ignoring(*DENIED, NO_SUCH_ROUTINE):
            _, sql_mode, text, *_ = self._reader.show_create(kind, name)
            if text:
                found = tokens(text, guards.lexicon_of(sql_mode))
                start = find(found, ")") or 0
                body = body_of(found[start + 1 :])
                body.has_outputs = any(token.word in ("OUT", "INOUT") for token in found[:start])
                body.changes = {
                    ((schema or name[0].lower(), table), event, columns)
                    for (schema, table), event, columns in body.changes
                }
                return body
        return Body(unreadable=f"the hub's user may not read the {kind.lower()} {name[1]}")


def _body_of_trigger(definition: Definition) -> Body:
    """In MariaDB's mode ORACLE, the row is `:NEW`."""
    mode = definition.sql_mode
    found = tokens(guards.split(guards.unguarded(definition.text, mode), mode)[1], guards.lexicon_of(mode))
    return body_of([token for token in found if token.word != ":"])


def _lower(name: Name) -> Name:
    return name[0].lower(), name[1].lower()


def _covers(granted: str, database: str) -> bool:
    """A grant names its databases with the wildcards of LIKE."""
    parts = re.findall(r"\\?.", granted[1:-1].replace("``", "`"))
    pattern = "".join({"%": ".*", "_": "."}.get(part) or re.escape(part[-1]) for part in parts)
    return granted == "*" or bool(re.fullmatch(pattern, database, re.IGNORECASE))
