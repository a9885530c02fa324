"""Asks the catalog about many tables, or asks it many questions, in one request."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

import psycopg2

from crdtsync.hub.connectors.postgres import values
from crdtsync.hub.connectors.postgres.reader import aspects
from crdtsync.hub.connectors.postgres.reader.aspects import Aspect
from crdtsync.hub.connectors.postgres.relations import OTHER_KINDS, Column, Relation, table_name
from crdtsync.hub.connectors.sql import literal
from crdtsync.hub.connectors.sql.tables import Index, MissingTable, NotATable

Key = str | int  # a table's name in SQL, or its OID
Rows = list[Any]

TEXT_TYPES = (25, 1043)  # the OIDs of text and varchar, which are too common to ask about
# The parameter is JSON: the digest of the last answer, and the keys.  An answer with that digest is not sent again.
# The parameter is in subqueries, or the server would plan the query again for each value.
ABOUT_TABLES = """
    SELECT digest, CASE WHEN digest != (SELECT $1::json ->> 0) THEN answer END FROM (
        SELECT json_agg(json_build_array(table_oid::int8, table_oid::regclass, {rows}) ORDER BY place)::text FROM (
            SELECT place, CASE WHEN key ~ '^[0-9]' THEN key::oid ELSE to_regclass(key)::oid END
            FROM json_array_elements_text((SELECT $1::json -> 1)) WITH ORDINALITY keys (key, place) OFFSET 0
        ) wanted (place, table_oid)
    ) answers (answer), concat(hashtextextended(answer, 0)) digest
"""
# These types, and those inside their domains and arrays.
TYPES = """
    WITH RECURSIVE types (oid) AS (
        SELECT unnest(%s::oid[]) UNION SELECT unnest(ARRAY[typbasetype, typelem]) FROM types JOIN pg_type USING (oid))
    SELECT oid, typbasetype, CASE WHEN typinput = 'array_in'::regproc AND typdelim = ',' THEN typelem END
    FROM types JOIN pg_type USING (oid)
"""


def _as_array(query: str) -> str:
    """Return an expression with the rows of a query, each as a JSON array."""
    return f"ARRAY(SELECT (SELECT json_agg(value) FROM json_each(to_json(found.*))) FROM ({query}) found)"


def together_sql(queries: Iterable[str]) -> str:
    """Return a statement whose only row has the rows of each query in a column."""
    return "SELECT " + ", ".join(f"to_json({_as_array(query)})" for query in queries)


class Server(Protocol):
    """The reader needs this much of `database.Database`."""

    @property
    def in_transaction(self) -> bool: ...

    def query(self, statement: str, /, *parameters: Any) -> Rows: ...

    def prepared(self, name: str, statement: str, argument: str) -> Rows: ...

    def remembered(self, name: str, statement: str, argument: str) -> Rows: ...


class Answer(NamedTuple):
    oid: int | None  # None if there is no such table
    name: str | None  # as a regclass prints it
    rows: Rows


@dataclass
class Look:
    """It holds what has been read since `Catalog.one_look` began."""

    tables: dict[Aspect, dict[Key | None, Answer]] = field(default_factory=dict)
    queries: dict[str, Rows] = field(default_factory=dict)


class Catalog:
    """Its methods raise the errors of psycopg2.  Rows travel as JSON, in which an OID is a number only as an int8."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.resources: Collection[str] = ()  # the tables that a look reads together.  The connector sets them
        self._look: Look | None = None
        self._last_answers: dict[Aspect, tuple[str, str]] = {}  # about several tables, each with its digest
        self._parsers: dict[int, values.Parser | None] = {**dict.fromkeys(TEXT_TYPES), **values.PARSERS}

    @contextmanager
    def one_look(self) -> Iterator[None]:
        """See `Catalogue.one_look`.  Call `forget` after altering a table within the block."""
        outer, self._look = self._look, self._look or Look()
        try:
            yield
        finally:
            self._look = outer

    def forget(self, table: Relation) -> None:
        """Have the present look read a table again."""
        for answers in self._look.tables.values() if self._look else ():
            for key in [key for key, answer in answers.items() if answer.oid == table.oid]:
                del answers[key]

    # -- the whole database

    def together(self, *queries: str) -> list[Rows]:
        """Return the rows of each query, from one request.  A look asks each only once."""
        known = self._look.queries if self._look else {}
        if new := [query for query in queries if query not in known]:
            (found,) = self._server.query(together_sql(new))
            known.update(zip(new, found, strict=True))
        return [known[query] for query in queries]

    def rows(self, query: str) -> Rows:
        return self.together(query)[0]

    def one(self, query: str) -> Any:
        """Return the first value of the first row, or None."""
        return next((row[0] for row in self.rows(query)), None)

    # -- tables

    def about(self, table: Key, aspect: Aspect) -> Rows:
        """Return the rows of an aspect.  A missing table has none."""
        if self._look is None:
            return self._ask(aspect, [table])[0].rows
        if aspect not in self._look.tables:
            self._look.tables[aspect] = self._read_ahead(aspect)
        answers = self._look.tables[aspect]
        if table not in answers:
            answers[table] = self._ask(aspect, [table])[0]
        return answers[table].rows

    def about_each(self, tables: Sequence[Key], aspect: Aspect) -> list[Rows]:
        """Return the present rows of an aspect for each of these tables, from one request."""
        return [answer.rows for answer in self._ask(aspect, tables)]

    def _read_ahead(self, aspect: Aspect) -> dict[Key | None, Answer]:
        """One table can fail the request, as in a schema that the role may not use.  Each is then read by itself."""
        names = list(map(table_name, self.resources))
        try:
            answers = self._ask(aspect, names)
        except (psycopg2.ProgrammingError, psycopg2.InternalError, psycopg2.errors.QueryCanceled):
            if self._server.in_transaction:
                raise
            return {}
        if aspect in (aspects.RELATION, aspects.PARTITIONS):
            self._read_types_of([row for answer in answers for row in answer.rows])
        return {key: each for name, each in zip(names, answers, strict=True) for key in (name, each.oid, each.name)}

    def _ask(self, aspect: Aspect, tables: Sequence[Key]) -> list[Answer]:
        if not tables:
            return []
        known, text = self._last_answers.get(aspect, ("", "")) if len(tables) > 1 else ("", "")
        statement = ABOUT_TABLES.format(rows=_as_array(aspect.query))
        argument = json.dumps([known, tables], ensure_ascii=False, separators=(",", ":"))
        if aspect.prepared_as:
            run = self._server.remembered if aspect.outlasts_writes else self._server.prepared
            ((digest, changed),) = run(aspect.prepared_as, statement, argument)
        else:
            ((digest, changed),) = self._server.query(statement.replace("$1", literal(argument)))
        if len(tables) > 1:
            self._last_answers[aspect] = digest, changed or text
        return [Answer(*each) for each in json.loads(changed or text)]

    def oid_of(self, resource: str) -> int | None:
        return next((oid for (oid,) in self.about(table_name(resource), aspects.OID)), None)

    def access(self, table: Key) -> aspects.Access:
        """Return what the role may do with a table.  It may do nothing with one that has gone."""
        return aspects.Access(*next(iter(self.about(table, aspects.ACCESS)), ()))

    def estimate(self, table: Relation) -> int | None:
        """Return the number of rows in the server's statistics, or None if it has none."""
        rows: int | None = self.about(table.oid, aspects.ESTIMATE)[0][0]
        return rows

    def relation(self, resource: str) -> Relation:
        """Raises MissingTable and NotATable."""
        if not (rows := self.about(table_name(resource), aspects.RELATION)):
            raise MissingTable(resource)
        self._read_types_of(rows)
        return self._relation(rows[0], resource)

    def partitions(self, table: Relation) -> list[Relation]:
        """Return those that hold rows, at any depth."""
        rows = self.about(table.oid, aspects.PARTITIONS) if table.partitioned else []
        self._read_types_of(rows)
        return [self._relation(row) for row in rows]

    def _relation(self, row: Sequence[Any], resource: str = "") -> Relation:
        attributes, oid, schema, name, short_name, sql, kind, identity, logged, index_rows, *reactions = row
        label = resource or short_name
        if kind not in ("r", "p"):
            raise NotATable(label, OTHER_KINDS.get(kind, "not a table"))
        columns = {
            column: Column(nullable, generated, type_, self._parsers[type_oid], *rest)
            for column, nullable, generated, type_, type_oid, *rest in attributes or ()
        }
        indexes = [Index(*each[:-1]) for each in index_rows or ()]
        reported = list(columns) if identity == "f" else next((each[0] for each in index_rows or () if each[-1]), [])
        own_rows = sql if kind == "p" else f"ONLY {sql}"
        return Relation(
            schema, name, label, sql, own_rows, columns, indexes, oid, kind == "p", logged, reported, *reactions
        )

    # -- types

    def parser(self, oid: int) -> values.Parser | None:
        """Return the parser of a type, or None if its values stay text."""
        self._read_types([oid])
        return self._parsers[oid]

    def _read_types_of(self, relations: Rows) -> None:
        self._read_types(type_oid for attributes, *_ in relations for _, _, _, _, type_oid, *_ in attributes or ())

    def _read_types(self, oids: Iterable[int]) -> None:
        if not (unknown := sorted(set(oids) - self._parsers.keys())):
            return
        types = {oid: (base, element) for oid, base, element in self._server.query(TYPES, unknown)}

        def parser_of(oid: int) -> values.Parser | None:
            if oid in self._parsers:
                return self._parsers[oid]
            base, element = types.get(oid, (0, 0))
            return parser_of(base) if base else values.ArrayParser(parser_of(element)) if element else None

        self._parsers |= {oid: parser_of(oid) for oid in unknown}
