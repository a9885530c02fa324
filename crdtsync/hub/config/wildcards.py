"""What `hub check` says about an entity that was added by hand to a file whose flows have `entity = "*"`."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator

from crdtsync.hub.config.additions import Document, wildcard_flows
from crdtsync.hub.config.ids import is_database
from crdtsync.hub.connector import Problem
from crdtsync.hub.spec import HubConfig


def left_out(config: HubConfig) -> Iterator[tuple[str, str]]:
    """Yield (`file:line`, message) for each entity that a target does not get, although `except` does not say so."""
    targets = {flow["system"]: flow.get("except", ()) for flow in _wildcards(config) if flow["direction"] != "in"}
    placed = {name for section in config.spelled_out.values() for name in section["entities"]}
    for name, entity in config.entities.items():
        reached = {flow.system for flow in config.flows_about(name)}
        others = [system for system, without in targets.items() if system not in reached and name not in without]
        if others and not (entity.is_computed or name in placed):
            yield (
                config.where("entities", name),
                f'{name} is not copied to {", ".join(others)}, since entity = "*" finds no table for it. To copy it, '
                f'give it a flow there with a `resource`. Otherwise, add except = ["{name}"] to the flow with "*".',
            )


def advice(config: HubConfig, problem: Problem) -> str:
    """Return a further remedy for a table that "*" expects for the records of another kind of system, or nothing."""
    flow = problem.flow
    if flow is None or problem.key != "resource" or problem.warning or not is_database(config, flow.system):
        return ""
    if all(is_database(config, each.system) for each in config.flows_about(flow.entity) if each.inbound):
        return ""
    if not config.entities[flow.entity].resource or all(each["system"] != flow.system for each in _wildcards(config)):
        return ""
    return f'If {flow.system} has no table for {flow.entity}, add except = ["{flow.entity}"] to its flow with "*".'


def _wildcards(config: HubConfig) -> list[Document]:
    return wildcard_flows(tomllib.loads(config.written.text)) if config.written else []
