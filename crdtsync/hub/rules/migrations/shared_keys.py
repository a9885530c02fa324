"""Finds a flow whose key has no unique index, so that several rows could be one record.

If one of them changed its key, nothing would show which row the other systems have.  So `hub check` refuses the flow,
and a running hub holds its table.
"""

from __future__ import annotations

from crdtsync.hub.config.renames import is_beside
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.catalogue import Catalogue, TableDefinition
from crdtsync.hub.kit.rules import Formula, Rule
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.rules.migrations.holds import Hold
from crdtsync.hub.spec import Flow
from crdtsync.hub.tasks.lifecycle import conditions


def hold_for_shared_key(flow: Flow, table: TableDefinition, catalogue: Catalogue) -> Hold | None:
    if not flow.inbound or flow.movements or flow.is_keyless or flow.is_outbox or flow.merges_equal_keys:
        return None
    if is_beside(flow):  # only the hub writes it, and it gets its indexes when it takes the old table's place
        return None
    if flow.adapt:  # `rules/adapting/` refuses such rows one by one
        return None
    columns = sql.key_columns(flow)
    key, present = set(map(str.lower, columns)), {column.name.lower() for column in table.columns}
    if not key <= present or any(key.issuperset(map(str.lower, each)) for each in table.keys):
        return None
    table = catalogue.detailed(table)
    if any(_makes_unique(rule, key) for rule in table.rules):
        return None
    if (flow.where or flow.transform) and _has_wider_index(key, table):
        return None
    advice = (
        f"Make {listed(columns)} unique, or choose another `key`. If such rows should be one record, add "
        f'key_clash = "merge" to [entities.{flow.entity}].'
    )
    return Hold(conditions.SHARED_KEY.name, table.name, advice)


def _makes_unique(rule: Rule, key: set[str]) -> bool:
    """`TableDefinition.keys` lacks an index that ignores case, or that leaves out the rows without a key."""
    if rule.kind != "unique index" or rule.obstacle or not key.issuperset(map(str.lower, rule.columns())):
        return False
    parts = (part.operands[0] if part.operator in ("LOWER", "UPPER") else part for part in rule.parts)
    not_null = (Formula("NOT", (Formula("IS NULL", (Formula.column(name),)),)) for name in rule.columns())
    return all(part.operator == "column" for part in parts) and rule.condition in (None, *not_null)


def _has_wider_index(key: set[str], table: TableDefinition) -> bool:
    """A filter can choose one of the rows that further columns tell apart, or those that a partial index has."""
    indexes = [*map(set, table.keys), *(rule.columns() for rule in table.rules if rule.kind == "unique index")]
    return any(key.issubset(map(str.lower, columns)) for columns in indexes)
