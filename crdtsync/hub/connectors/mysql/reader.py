"""The one reader of the server's catalogue.

The server has no exact version of its catalogue, so no answer is kept for longer than a *look*.  Within a look, each
statement is asked once, and those that are expected travel with the next request.  Outside, every call asks the server.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, NamedTuple, TypeVar

import pymysql

from crdtsync.hub.connectors.mysql import queries
from crdtsync.hub.connectors.mysql.batches import NO_WAIT, Answer, first_answers
from crdtsync.hub.connectors.mysql.database import LOCK_TIMEOUT, Database, error_number
from crdtsync.hub.connectors.mysql.queries import Name

T = TypeVar("T")

LOCK_PAUSE = 0.1  # s between two attempts to read the definition of a locked table


class TriggerEntry(NamedTuple):
    name: str
    table: str
    timing: str
    event: str
    definer: str
    body: str | None  # without the escapes of its strings


class Status(NamedTuple):
    """Holds what the catalogue says of a table's content."""

    created: datetime | None = None
    estimated_rows: int | None = None
    last_id: int | None = None  # the highest that AUTO_INCREMENT has given out or passed


@dataclass
class _Look:
    began_at: float
    answers: dict[str, Answer] = field(default_factory=dict)
    expected: dict[str, None] = field(default_factory=dict)  # in order.  None of them has an answer
    values: dict[Hashable, Any] = field(default_factory=dict)


class Reader:
    def __init__(self, db: Database) -> None:
        self.db = db
        self._look: _Look | None = None

    @contextmanager
    def one_look(self) -> Iterator[None]:
        """See `Catalogue.one_look`."""
        outer = self._look
        self._look = outer or _Look(time.monotonic())
        try:
            yield
        finally:
            self._look = outer

    @property
    def is_looking(self) -> bool:
        return self._look is not None

    @property
    def as_of(self) -> float:
        """No answer is older than this time of `time.monotonic`."""
        return self._look.began_at if self._look else time.monotonic()

    def expect(self, statements: Iterable[str]) -> None:
        """Have the look's next request ask these too.  An error is raised only to the one who wants those rows."""
        if look := self._look:
            look.expected |= {each: None for each in statements if each not in look.answers}

    def rows(self, statement: str) -> list[Any]:
        """Return the rows of a statement that changes nothing.  It runs after those that were expected before it."""
        if isinstance(answer := self._answer(statement), list):
            return answer
        with self.db.held():  # so that the failure counts against the session, as a new one may have new privileges
            raise answer

    def has_rows(self, statement: str) -> bool:
        """Return whether the server answers with rows, and not with an error."""
        return isinstance(self._answer(statement), list)

    def _answer(self, statement: str) -> Answer:
        look = self._look or _Look(0.0)
        while statement not in look.answers:
            look.expected[statement] = None
            asked = list(look.expected)
            for each, answer in zip(asked, first_answers(self.db, asked), strict=False):
                look.answers[each] = answer
                del look.expected[each]
        return look.answers[statement]

    def one(self, statement: str) -> Any:
        rows = self.rows(statement)
        return rows[0][0] if rows else None

    def fresh_rows(self, statements: Collection[str]) -> list[list[Any]]:
        """Return the rows that some statements have now, from one request."""
        with self.one_look():
            self.ask_again(statements)
            return list(map(self.rows, statements))

    def ask_again(self, statements: Collection[str]) -> None:
        """Like `expect`, but the look forgets their earlier answers."""
        if look := self._look:
            for statement in statements:
                look.answers.pop(statement, None)
        self.expect(statements)

    def once(self, key: Hashable, make: Callable[[], T]) -> T:
        """Return a value that is made once for each look."""
        values = self._look.values if self._look else {}
        if key not in values:
            values[key] = make()
        value: T = values[key]
        return value

    # -- definitions

    def showing(self, kind: str, name: Name) -> str:
        """Return the statement of `show_create`.

        While a dump loads a table, MariaDB makes SHOW CREATE wait with a lock that the dump's ENABLE KEYS needs.
        If several sessions wait so, the server may end the deadlock by failing the load.  So the hub waits on its own
        side, except in a transaction, whose deadlocks the server has to see.
        """
        prefix = NO_WAIT if self.db.server.is_mariadb and not self.db.in_transaction else ""
        return f"{prefix}SHOW CREATE {kind.upper()} {queries.qualified(name)}"

    def show_create(self, kind: str, name: Name) -> list[str]:
        """Return the row of SHOW CREATE for an object."""
        statement, deadline = self.showing(kind, name), time.monotonic() + self.db.settings.timeout
        while True:
            try:
                return list(self.rows(statement)[0])
            except pymysql.MySQLError as error:
                if error_number(error) != LOCK_TIMEOUT or self.db.in_transaction or time.monotonic() >= deadline:
                    raise
            time.sleep(LOCK_PAUSE)
            self.ask_again([statement])

    # -- lists

    def folded(self, name: Name) -> Name:
        """Return the spelling in which the names of tables are compared."""
        return (name[0].lower(), name[1].lower()) if self.db.server.ignores_case else name

    def by_table(self, query: str, names: Iterable[Name]) -> dict[Name, list[Any]]:
        """Return the rows of a query for `queries.about`, without the names with which they begin."""
        found: dict[Name, list[Any]] = {}
        for statement in queries.about(query, names):
            for database, table, *row in self.rows(statement):
                found.setdefault(self.folded((database, table)), []).append(row)
        return found

    def kinds(self, database: str) -> dict[str, str]:
        """Return the `Relation.kind` of each table, view and sequence, in the order of their names."""
        return dict(sorted(self.rows(queries.within(queries.KINDS, database))))

    def expect_status(self, name: Name) -> None:
        self.expect(queries.about(queries.STATUS, [name]))

    def status(self, name: Name) -> Status:
        return Status(*self.by_table(queries.STATUS, [name]).get(name, [()])[0])

    def triggers(self, database: str, table: str = "") -> list[TriggerEntry]:
        """Return those of one table, or of all."""
        return [TriggerEntry(*row) for row in self.rows(queries.triggers(database, table))]

    def grants(self) -> list[str]:
        self.expect([queries.USER])
        return [grant for (grant,) in self.rows(queries.GRANTS)]

    def user(self) -> str:
        return str(self.one(queries.USER))
