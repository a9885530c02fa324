"""What a start would add to the hub file, for the tables, columns and names that its sources have gained."""

from __future__ import annotations

import math
from contextlib import closing, suppress

from crdtsync.hub.config.added import with_additions
from crdtsync.hub.config.checks import connector_with_state
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.rules.identity.checks import require_known
from crdtsync.hub.rules.migrations.models import load_models
from crdtsync.hub.rules.migrations.tracker import Tracker
from crdtsync.hub.schema.new_tables.review import Review
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.state import State


def with_new_tables(config: HubConfig, copy: State) -> tuple[HubConfig, list[tuple[str, str]]]:
    """The file with those additions, and (system, text) for each note.  It changes `copy`."""
    notes: list[tuple[str, str]] = []
    config = _with_renames(config, copy)
    for system in config.followed:
        # A system that cannot be read is reported by the plan's next step.
        with suppress(Unavailable), closing(connector_with_state(config, system, copy)) as source:
            require_known(copy, source)
            tables = {table.name: table for table in source.catalogue().tables()}
            with closing(Review(config, copy, system, tables)) as review:
                notes += [(system, text) for text in review.run(lambda _: math.inf).warnings]
        config = with_additions(config, copy)
        names = [
            flow.resource for flow in config.flows_of(system) if flow.entity not in config.without_additions.entities
        ]
        if names:
            notes.append((system, f"New tables that follow without an entity in the file: {', '.join(names)}."))
    return config, notes


def _with_renames(config: HubConfig, copy: State) -> HubConfig:
    """Those that were made since the hub has last looked."""
    for system in (name for name in config.systems if load_models(copy, name)):
        with suppress(Unavailable), closing(connector_with_state(config, system, copy)) as source:
            require_known(copy, source)
            Tracker(config, copy, system).look(source.catalogue(), waits_for_swap=False)
    return with_additions(config, copy)
