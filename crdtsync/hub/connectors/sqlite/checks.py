"""What `hub check` finds in a database file."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from crdtsync.hub.connector import Problem
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql import quote, quoted
from crdtsync.hub.connectors.sqlite.database import Transaction
from crdtsync.hub.connectors.sqlite.layout import NoTable, layout_of
from crdtsync.hub.spec import Flow


def problems(db: Transaction, flows: Sequence[Flow]) -> Iterator[Problem]:
    for flow in flows:
        yield from _flow_problems(db, flow)
    if db.one("PRAGMA journal_mode") != "wal":
        message = "The hub's reads briefly block other writers. Run: PRAGMA journal_mode = WAL;"
        yield Problem(message, key="path", warning=True)


def of_new_file(path: Path, flows: Sequence[Flow]) -> Iterator[Problem]:
    """The hub creates it for the flows that have `table_like`."""
    if not os.access(path.parent, os.W_OK | os.X_OK):
        yield Problem(f"The hub cannot create {path}. Create its folder, or let this user write there.", key="path")
    for flow in flows:
        if not any(other.table_like and other.resource == flow.resource for other in flows):
            yield Problem(f"{path} does not exist. Create it, or give the flow `table_like`.", flow, "resource")


def _flow_problems(db: Transaction, flow: Flow) -> Iterator[Problem]:
    table, keys = flow.resource, sql.key_columns(flow)
    try:
        layout = layout_of(db, table)
    except NoTable as error:
        yield Problem(str(error), flow, "resource")
        return
    for key, name in sql.missing_columns(flow, layout.columns):
        fix = f"ALTER TABLE {quote(table)} ADD COLUMN {quote(name)};"
        yield Problem(f"The table {table} has no column {name!r}. Correct `{key}`, or run: {fix}", flow, key)
    yield from sql.field_problems(
        flow, layout.columns, lambda name: f"ALTER TABLE {quote(table)} ADD COLUMN {quote(name)};"
    )
    if set(keys) <= set(layout.columns) and layout.index_within(keys) is None:
        fix = f"CREATE UNIQUE INDEX {quote('_'.join([table, *keys]))} ON {quote(table)} ({quoted(keys)});"
        message = f"The key of {table} is not unique, so several rows can be one record. Run: {fix}"
        yield Problem(message, flow, "key", warning=not flow.outbound)
