"""Finds what a migration takes from the copies that would ask about it.  A question about renames covers that too."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from crdtsync.hub.rules.migrations.changes import Change, Kind
from crdtsync.hub.rules.migrations.holds import Loss
from crdtsync.hub.rules.migrations.recopies import table_row_key
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State

TOPICS = {Kind.TABLE_DROPPED: "table", Kind.COLUMN_DROPPED: "column", Kind.CONVERTED: "type"}


def losses_by(
    config: HubConfig, store: State, table: str, flows: Sequence[Flow], changes: Iterable[Change]
) -> Iterator[Loss]:
    """Yield the losses by the changes of the table that the `flows` read."""
    changes = list(changes)
    formers = {each.name: each.former for each in changes if each.kind is Kind.COLUMN_RENAMED}
    for change in (each for each in changes if each.kind in TOPICS):
        column = formers.get(change.name, change.name) if change.kind is Kind.CONVERTED else change.name
        column = "" if change.kind is Kind.TABLE_DROPPED else column
        for flow in (each for each in flows if _has_copy_that_asks(config, store, each)):
            yield Loss(TOPICS[change.kind], flow.entity, flow.first_name(column), table, column)


def _has_copy_that_asks(config: HubConfig, store: State, reader: Flow) -> bool:
    copies = (each for each in config.flows_about(reader.entity) if each.table_like == reader.system)
    return any(not each.follow_drops and store.rows.get(table_row_key(each), {}).get("is_ours") for each in copies)


def described(loss: Loss) -> str:
    """Return the words that follow "The migration has"."""
    if loss.topic == "table":
        return f"dropped the table {loss.table}"
    verb = "dropped" if loss.topic == "column" else "changed the type of"
    return f"{verb} the column {loss.column} of {loss.table}"
