"""A query as a caller gives it, and the checks that need no store."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from crdtsync.errors import QueryError
from crdtsync.rows import keys

Parameters = Sequence[Any] | Mapping[str, Any]  # for `?`, or for `:name`
# Given a bucket and a table's prefix, returns the prefixes of the keys that the caller may read. Raises Denied.
Visible = Callable[[str, str], Sequence[str]]
INDEX_FIELDS_MAX = 8
PARAMETER_BYTES_MAX = 4 << 20


class Request(NamedTuple):
    """A query to run."""

    bucket: str  # of the tables that name none
    text: str
    parameters: Parameters = ()
    timeout: float | None = None  # in seconds; None: the node's `query_timeout`
    visible: Visible | None = None  # None: the caller may read everything
    readable: Visible | None = None  # like `visible`, for tables that the query does not name: it denies nothing


def check_query(text: str, parameters: Parameters, timeout: float | None) -> None:
    """Raise QueryError if an argument of `sql` or `live` is of the wrong type."""
    if not isinstance(text, str):
        raise QueryError(f"The query is of type {type(text).__name__}; it must be a str.", hint="")
    if not isinstance(parameters, list | tuple | Mapping):
        hint = "Pass a list for `?`, also if it has one value, or a dict for `:name`."
        raise QueryError(f"The parameters are of type {type(parameters).__name__}.", hint=hint)
    if timeout is not None and not (isinstance(timeout, int | float) and timeout > 0):
        raise QueryError(f"timeout is {timeout!r:.40}; it must be a number of seconds above 0.", hint="")


def check_index(table: str, fields: Sequence[str]) -> tuple[str, tuple[str, ...]]:
    """Check the arguments of `index`, and return them as plain text. Raises InvalidKey, QueryError."""
    table = keys.check_name(table, "A table's name", keys.NAME_MAX - 1).decode()
    if table.endswith(":"):
        raise QueryError(f"The table {table!r} ends with a colon.", hint="The records `product:...` are `product`.")
    if not 1 <= len(fields) <= INDEX_FIELDS_MAX:
        hint = 'Name the table and then each field: index("product", "barcode").'
        raise QueryError(f"An index has {len(fields)} fields; it may have 1 to {INDEX_FIELDS_MAX}.", hint=hint)
    return table, tuple(keys.check_field(name).decode() for name in fields)
