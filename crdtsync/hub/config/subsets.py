"""Reads and checks a system's `subset`: the condition that selects the rows which its database holds."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crdtsync.errors import QueryError
from crdtsync.hub.config.ids import holds_rows
from crdtsync.hub.spec import Findings, Flow, HubConfig, Restriction, System
from crdtsync.hub.store import state

if TYPE_CHECKING:
    from crdtsync.query.views.conditions import Condition


@cache
def condition_of(text: str) -> Condition:
    """Parse a condition.  Raises ValueError, whose message says what is wrong and how to write it."""
    from crdtsync.query.views.conditions import FORMS, Condition  # only a hub that has a subset loads the parser

    try:
        return Condition(text)
    except QueryError as error:
        raise ValueError(f"The condition cannot be used. {error.message} {FORMS}") from None


def restrict(config: HubConfig) -> Findings:
    """Add each subset to the restrictions of its system's flows, and yield the mistakes."""
    for name, system in config.systems.items():
        if not (system.subset and config.flows_of(name)):  # `hub remove` can leave a system without flows
            continue
        flows = [flow for flow in config.flows_of(name) if flow.outbound]
        if mistake := next(_mistakes(config, system, flows), ""):
            yield ("systems", name, "subset"), mistake
        for flow in flows:
            rest = flow.restriction or Restriction([], "", [], "")
            flow.restriction = replace(rest, subset_of=name, digest=state.digest(rest.digest, system.subset)[:12])


def _mistakes(config: HubConfig, system: System, flows: list[Flow]) -> Iterator[str]:
    try:
        condition_of(system.subset)
    except ValueError as error:
        yield str(error)
    if not (flows and all(holds_rows(config, flow) and not flow.dry_run for flow in flows)):
        yield (
            "`subset` is for a database whose tables the hub writes, without a history or a dry run. "
            "For any other target, give its flows a `where`."
        )
    for name in (name for name, entity in config.entities.items() if entity.is_partitioned):
        yield f"A subset cannot follow references, since {name} has partitions. Remove one of the two keys."
    for flow in filter(config.two_way, flows):
        if all(config.systems[each.system].subset for each in config.flows_about(flow.entity)):
            yield f"Rows of {flow.entity} would be removed from the only systems that have them. Leave one whole."


def one_way_filters(config: HubConfig) -> Iterator[tuple[str, str]]:
    """Yield (`file:line`, message) for each `where` that may have been meant as a subset."""
    for index, flow in enumerate(config.flows):
        if flow.where and not flow.movements and config.two_way(flow):
            text = f"`where` filters only one way: it selects what the hub reads, and {flow.system} gets every record."
            if holds_rows(config, flow):
                text += f' To give it only some rows, write subset = "CONDITION" in [systems.{flow.system}] instead.'
            yield config.where("flows", index, "where"), text
