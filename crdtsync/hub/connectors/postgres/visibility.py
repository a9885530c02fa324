"""Finds out whether a table has rows that the hub cannot see, which would pass for deleted ones."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.reader import aspects
from crdtsync.hub.connectors.postgres.relations import Relation, table_name
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.spec import Flow


def hidden_rows(db: Database, table: Relation, flow: Flow, flows: Sequence[Flow]) -> Iterator[str]:
    """Each reason why a scan would miss rows, with what to do about it."""
    for by_policies, children, user in db.catalog.about(table.oid, aspects.HIDDEN_ROWS):
        if by_policies:
            yield (
                f"Row-level security can hide rows of {table.name} from the role, so the hub does not read the table "
                "in full. Have a superuser give the role BYPASSRLS. Or exempt it from restrictive policies and run: "
                f"CREATE POLICY {quote(f'{user}_reads_all')} ON {table.sql} FOR SELECT TO {quote(user)} USING (true);"
            )
        if left_out := _without_flow(db, children, flow, flows):
            yield (
                f"Other tables inherit from {table.name}, such as {left_out[0]}, and the flow does not cover their "
                "rows. Make them partitions, or read each of them with a flow of its own."
            )


def _without_flow(db: Database, children: list[str], flow: Flow, flows: Sequence[Flow]) -> list[str]:
    """A child is not left out if it has a flow of its own, which has to read it if its parent is read."""
    if not children:
        return children
    names = [table_name(other.resource) for other in flows if other.inbound or not flow.inbound]
    covered = db.one("SELECT array_agg(to_regclass(name)::text) FROM unnest(%s::text[]) name", names)
    return [child for child in children if child not in covered]
