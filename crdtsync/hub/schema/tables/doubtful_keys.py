"""Finds the one-way copies whose flows have got a `key` that may be a mistake.

The columns of a copy's key take those of the model's key as their models, so a wrong key would look like a migration.
Nothing previews a flow that only writes.  Its new key counts only if it is the model's, or the table's primary key.
"""

from __future__ import annotations

from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.spec import Flow, HubConfig


def first_named_key(flow: Flow) -> list[str]:
    """Return the columns of a flow's key, as `Known.key` stores them."""
    return list(map(flow.first_name, sql.key_columns(flow)))


def has_doubtful_key(config: HubConfig, flow: Flow, table: TableDefinition, known: Known) -> bool:
    """Return whether the hub has created a one-way flow's table, and must not alter it to suit the flow's key."""
    reader = config.model_of(flow)
    if reader is None or not known.is_ours or known.key is None or config.two_way(flow):
        return False
    is_familiar = first_named_key(flow) in (known.key, first_named_key(reader))
    return not is_familiar and tuple(sql.key_columns(flow)) != table.primary_key


def warning_about(flow: Flow, known: Known) -> str:
    new, former = ", ".join(sql.key_columns(flow)), ", ".join(map(flow.column_for, known.key or ()))
    return (
        f"The hub does not alter the table {flow.resource} in {flow.system}, because its flow has the key ({new}) in "
        f"place of ({former}). If that is a mistake, correct `key` in the hub file. Otherwise make it the table's "
        "primary key, or drop the table, and the hub creates it again."
    )
