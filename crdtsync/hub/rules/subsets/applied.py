"""Stores the rules by which the office has last divided the tables for an invited site."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from crdtsync.hub.records.members import Members, TableRule
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import sites
from crdtsync.hub.store.state import State

RULES = sites.ROOT + "rules/"  # + system: by entity, the `TableRule` that the office has applied last


def applied_rules(store: State, system: str, entities: Iterable[str]) -> dict[str, TableRule]:
    """Return the rules of a system's subset.  One that the relay has not served has stored them with its members."""
    if (row := store.rows.get(RULES + system)) is not None:
        return msgspec.convert(row, dict[str, TableRule])
    members = Members(store, system)
    return {entity: rule for entity in entities if (rule := members.rule(entity))}


def rules_following(config: HubConfig, store: State, entity: str) -> dict[str, dict[str, TableRule]]:
    """Return by system the rules of the subsets in which some table follows the entity."""
    divided = (name for name, system in config.systems.items() if system.subset and entity in config.entities)
    return {
        system: rules
        for system, rules in ((name, applied_rules(store, name, config.entities)) for name in divided)
        if any(parent == entity for rule in rules.values() for _, parent in rule.followed)
    }


def note_applied_rules(store: State, system: str, rules: dict[str, TableRule]) -> None:
    store.put_large(RULES + system, rules)
