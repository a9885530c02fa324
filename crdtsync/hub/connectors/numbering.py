"""What a database does for local ids.  `crdtsync.hub.rules.ids` has the logic and the SQL that all databases share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, ClassVar, NamedTuple, Protocol, runtime_checkable

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.spec import Flow

LISTED_MAX = 900  # values.  MariaDB makes a join of a list of 1,000, which may read the whole table
ROW_EXISTS = "The table has a row with this key, which the hub has not read yet."  # see `Write.only_new`
ROW_MISSING = "The table no longer has a row with this key."  # see `Write.only_existing`

Span = tuple[int, int]  # includes both ends


def pair_table_name(system: str) -> str:
    return f"crdtsync_{system}_ids"


class Drawn(NamedTuple):
    """The answer of `Numbering.draw_up_to`."""

    ids: range  # which only the hub has got.  It starts after the last that anybody else may have, even if it is empty
    counter: str = ""  # with a `server_start`, the name of what has given them.  Tables can share that
    server_start: str = ""  # changes with a restart.  Empty if a rollback returns the ids to the counter


class Numbering(ABC):
    """How one database numbers the rows of its tables.  A flow's id is the only column of its key.

    Each method works within the connector's `transaction` if one is open, and otherwise commits by itself.  It sees
    all that was committed before the call, and raises Unavailable if the database fails.
    """

    text_type: ClassVar[str] = "text"  # holds 512 bytes, compares exactly, and two of them fit into an index
    table_options: ClassVar[str] = ""  # what follows CREATE TABLE (...)
    for_update: ClassVar[str] = " FOR UPDATE"
    takes_ids: ClassVar[bool] = False  # it has `take`.  Otherwise it numbers a row only in `insert`
    quote = staticmethod(sql.quote)
    table = staticmethod(sql.quote)  # a resource in SQL
    text = staticmethod(sql.literal)  # a constant in SQL

    @abstractmethod
    def query(self, statement: str) -> list[Any]:
        """The rows of a statement, if it has any.  Texts are str."""

    def create_own_table(self, statement: str, table: str) -> None:
        """Execute a statement that creates a table which only the hub needs.  `table` is its name in SQL."""
        self.query(statement)

    def run(self, statements: Iterable[str]) -> None:
        """Execute statements that have no rows."""
        for statement in statements:
            self.query(statement)

    def queries(self, statements: Sequence[str]) -> list[list[Any]]:
        """Return the rows of several queries.  No query waits for a lock while it holds those of an earlier one."""
        return list(map(self.query, statements))

    def look_up_sql(self, select: str, column: str, values: Sequence[str], spans: Sequence[Span] = ()) -> str:
        """Return a query that finds, by an index, the rows whose column has one of some values or is within a span.

        `select` lacks only its last condition.  A row may be found twice.  With OR in place of UNION, SQLite may use
        only the first column of an index.
        """
        conditions = [f"IN ({', '.join(some)})" for some in chunks(values, LISTED_MAX)]
        conditions += [f"BETWEEN {first} AND {last}" for first, last in spans]
        return " UNION ALL ".join(f"{select} {column} {condition}" for condition in conditions)

    def look_up(self, queries: Sequence[str]) -> list[list[Any]]:
        """Return the rows of queries that have the same columns.  A server gets them together.

        The values may be the bytes of their texts.
        """
        return list(map(self.query, queries))

    @abstractmethod
    def has_table(self, resource: str) -> bool: ...

    @abstractmethod
    def version(self, flow: Flow) -> int:
        """Higher than the versions of all committed changes, and no higher than those of the open transaction."""

    @abstractmethod
    def reserve(self, flow: Flow, highest: int) -> int:
        """Have the database number new rows above `highest`.  It is called outside a transaction.

        Returns the highest id that it has handed out before, or 0.  The ids in between are the hub's.
        """

    @abstractmethod
    def draw_up_to(self, flow: Flow, highest: int, rows: Sequence[Mapping[str, Any]]) -> Drawn:
        """Use up the table's next ids until `highest`, if it can.  Unlike `reserve`, it is called in a transaction.

        `rows` have the values of some new rows, for a database that draws ids only as it inserts.
        """

    def stores_next_id(self, flow: Flow) -> bool:
        """Return whether the table has a counter for its ids.  Otherwise the next id follows from its rows."""
        return True

    def obstacle_to_table(self) -> str:
        """Why the hub could not create its table of pairs, with the remedy.  Empty if nothing is known against it."""
        return ""

    def take(self, flow: Flow, count: int, above: int) -> list[int]:
        """Ids for new rows, which nobody else will get."""
        raise NotImplementedError

    def insert(self, flow: Flow, writes: Sequence[Write]) -> list[tuple[int | None, Result]]:
        """Like `CanWrite.write`, for new rows.  It ignores `key_data`.  Returns each id, or None with a refusal."""
        raise NotImplementedError

    def draw_for(self, flow: Flow, rows: Sequence[Mapping[str, Any]]) -> Sequence[int]:
        """Return an id for each of the rows that `insert` has refused, or none.  Nobody else will get those."""
        return ()

    def has_given_sql(self, flow: Flow, id: int) -> str:
        """Return a condition that holds until the counter may have gone back before an id that it has given.

        It is empty if a rollback returns ids to the counter.
        """
        return ""

    # -- for a database that gives the id of a deleted row to a new one

    def reuses_ids(self, flow: Flow) -> bool:
        """Return whether the database does so in this table."""
        return False

    def note_freed(self, flow: Flow, highest: int) -> None:  # noqa: B027
        """Note that rows gave up ids up to `highest` while the table was not watched.  Call it after `watch`."""

    def watch(self, flow: Flow) -> None:  # noqa: B027
        """Have the database note the next two from now on.  The stream calls it at its start and after each gap."""

    def highest_freed(self, flow: Flow) -> int:
        """The highest id that a row has given up, and that the database may hand out again."""
        return 0

    def reuses(self, flow: Flow, ids: Collection[int]) -> list[tuple[int, int]]:
        """(id, version) for each time that the database has given one of these ids to another row."""
        return []


@runtime_checkable
class NumbersRows(Protocol):
    """A connector that supports local ids.  It also has `transaction` and `catalogue`."""

    def numbering(self) -> Numbering: ...
