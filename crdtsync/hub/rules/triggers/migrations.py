"""Finds the triggers that cannot be judged now, since a table is missing or has names that its flow has yet to get.

Such a trigger seems to change nothing that the hub writes, or to have no twin.  Without its guard, it would repeat the
effect of the next write.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.config import renames
from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.rules.migrations.outcomes import repeated_renames
from crdtsync.hub.rules.triggers.sides import Side, touched
from crdtsync.hub.rules.triggers.verdicts import Verdict
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.first_copies import has_had_first_copy
from crdtsync.hub.store.state import State


def is_being_migrated(config: HubConfig, store: State, verdict: Verdict, side: Side, others: Sequence[Side]) -> bool:
    """Whether that holds for a table of the trigger, or for one that supplies its rows.  Raises Unavailable."""
    tables = {verdict.trigger.table, *verdict.set_off_by, *(table for table, _ in touched(verdict.trigger))}
    own = [flow for table in tables for flow in side.writers.get(table, ())]
    # A name that no flow has may be the new one of any table.
    candidates = own if tables <= side.writers.keys() else [flow for each in side.writers.values() for flow in each]
    flows = [(side, flow) for flow in candidates if has_had_first_copy(store, flow)]
    databases = (each for each in others if each.is_database)
    flows += [(other, reader) for other in databases for flow in own for reader in other.readers_of(flow.entity)]
    return any(_has_outdated_names(config, store, *each) for each in flows)


def _has_outdated_names(config: HubConfig, store: State, side: Side, flow: Flow) -> bool:
    """The stored names are read last, since they change together with the model."""
    if (table := side.table(flow)) is None:
        return True
    columns = [column.name for column in table.columns]
    if model := load_model(store, flow.system, table.name):
        is_unnoted = [name for name in columns if name in model.columns] != list(model.columns)
    else:
        readers = [each for each in config.flows_about(flow.entity) if each.inbound]
        is_unnoted = not (flow.inbound or flow.map) and bool(repeated_renames(flow, readers, columns))
    stored = renames.stored_namings(store, flow.system)
    return is_unnoted or renames.naming_of(flow, stored) != renames.naming_of(flow, config.namings)
