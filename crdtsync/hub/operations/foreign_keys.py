"""The part of `hub check` that refuses a database whose foreign keys could keep a source's transaction out for good.

Some transactions pass in no order of writes.  The hub makes those with foreign keys off, and in all related tables at
once; see `stages/outbound/checked/`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.hub.config import mirrors
from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.ids import is_database
from crdtsync.hub.connector import Connector, Problem
from crdtsync.hub.connectors.sql import key_columns
from crdtsync.hub.kit.catalogue import ForeignKey
from crdtsync.hub.spec import Flow, HubConfig

KEPT_ON = (
    "The hub cannot always turn foreign keys off here. A transaction that changes a key, or gives a referenced value "
    "to another row, can then be refused, and waits as a dead letter."
)
SAME_PACE = "Give these flows the same `tier` and `schedule` and no `rate`"


def foreign_key_problems(config: HubConfig, connector: Connector) -> Iterator[Problem]:
    """Raises Unavailable."""
    system = connector.system.name
    flows = mirrors.copying_flows(config, system)
    sources = {source for flow in flows for source in mirrors.sources_of(config, flow)} - {system}
    has_source_database = any(is_database(config.whole, source) for source in sources)
    if not (has_source_database and connector_can(config, system, "without_foreign_keys")):
        return
    keys = list(_keys_between(connector, flows))
    has_keys = bool(keys) or any(flow.schema == "whole" and flow.foreign_keys for flow in flows)
    obstacle = ""
    if privilege := connector.mirror_obstacle([]):
        yield Problem(privilege, warning=not has_keys)  # it also lets a transaction swap keys in one step
    elif has_keys and (obstacle := connector.mirror_obstacle(flows)):
        yield Problem(f"{KEPT_ON} {obstacle}", warning=True)
    for child, key, parent in keys:
        if key.on_update != "CASCADE" and (reason := mirrors.written_apart([parent, child])):
            yield Problem(
                f"{reason} So no transaction could change a key of {parent.resource} together with the rows of "
                f"{child.resource} that refer to it. {SAME_PACE}, "
                f"or give the foreign key on {', '.join(key.columns)} ON UPDATE CASCADE.",
                child,
            )
        elif (value := _value_in_key(child, key, parent)) and not config.two_way(child):
            apart = mirrors.written_apart([parent, child])
            if reason := f"{apart} {SAME_PACE}." if apart else obstacle:
                yield Problem(
                    f"A change of {parent.resource}.{value} cascades into the key of {child.resource}, so the hub "
                    f"could change the wrong rows unless it writes both tables with foreign keys off. {reason}",
                    child,
                )


def _value_in_key(child: Flow, key: ForeignKey, parent: Flow) -> str:
    """Return a column outside the parent's key that cascades into the child's.  `CarriedRows` follows only keys."""
    pairs = zip(key.columns, key.referenced, strict=True) if key.on_update == "CASCADE" else ()
    held = (theirs for ours, theirs in pairs if ours in key_columns(child))
    return next((name for name in held if name not in key_columns(parent)), "")


def _keys_between(connector: Connector, flows: Sequence[Flow]) -> Iterator[tuple[Flow, ForeignKey, Flow]]:
    """Yield each foreign key between the tables of these flows, after its own flow and before its parent's."""
    catalogue = connector.catalogue()
    tables = [(flow, table) for flow in flows if (table := catalogue.table(flow.resource))]
    parents = {table.name: flow for flow, table in tables}
    for flow, table in tables:
        yield from ((flow, key, parents[key.table]) for key in table.foreign_keys if key.table in parents)
