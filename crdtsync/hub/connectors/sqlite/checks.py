"""What `hub check` finds in a database file."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from crdtsync.hub.connector import Problem
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.sql import checks, quote, quoted
from crdtsync.hub.connectors.sql.tables import NoTable
from crdtsync.hub.connectors.sqlite.database import Transaction
from crdtsync.hub.connectors.sqlite.layout import layout_of
from crdtsync.hub.spec import Flow


def problems(db: Transaction, flows: Sequence[Flow]) -> Iterator[Problem]:
    for flow in flows:
        yield from _flow_problems(db, flow)
    if db.one("PRAGMA journal_mode") != "wal":
        message = "The hub's reads briefly block other writers. Run: PRAGMA journal_mode = WAL;"
        yield Problem(message, key="path", warning=True)


def of_new_file(path: Path, flows: Sequence[Flow]) -> Iterator[Problem]:
    """The hub creates it for the flows that have `table_like` or `create_table`."""
    if not os.access(path.parent, os.W_OK | os.X_OK):
        yield Problem(f"The hub cannot create {path}. Create its folder, or let this user write there.", key="path")
    created = {flow.resource for flow in flows if flow.may_create_table}
    for flow in flows:
        if flow.resource not in created:
            yield Problem(f"{path} does not exist. Create it, or give the flow `table_like`.", flow, "resource")


def _flow_problems(db: Transaction, flow: Flow) -> Iterator[Problem]:
    table, keys = flow.resource, sql.key_columns(flow)
    try:
        layout = layout_of(db, table)
    except NoTable as error:
        yield Problem(str(error), flow, "resource")
        return
    yield from checks.column_problems(flow, layout, "", {})
    if set(keys) <= layout.columns.keys():
        fix = f"CREATE UNIQUE INDEX {quote('_'.join([table, *keys]))} ON {quote(table)} ({quoted(keys)});"
        yield from checks.key_problems(flow, layout, fix)
