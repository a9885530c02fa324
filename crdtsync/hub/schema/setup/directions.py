"""Turns the targets of an existing file from one-way to two-way, and back."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from crdtsync.hub.config.ids import holds_rows
from crdtsync.hub.config.toml_text import TomlText
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.schema.setup.flow_tables import FlowTables
from crdtsync.hub.schema.setup.layout import Layout, can_turn


def make_one_way(toml: TomlText, layout: Layout, targets: Sequence[str]) -> None:
    """The source is no longer written once no target is two-way, except for the entities that another system feeds.

    Raises Rejected.
    """
    config, has_turned = layout.config, False
    for target in targets:
        flows = [flow for flow in layout.flows_in(target) if config.two_way(flow)]
        if odd := [flow for flow in flows if flow.direction != "both" or not can_turn(flow)]:
            place = config.where("flows", config.flows.index(odd[0]))
            raise Rejected(f'{place}: Only you can tell what {odd[0].name} means one way. Give it direction = "out".')
        _turn(toml, layout, target, "both", "out", {flow.entity for flow in flows})
        has_turned |= bool(flows)
    if has_turned and set(layout.two_way_targets) <= set(targets) and not config.hub.sites:
        fed = {flow.entity for flow in config.flows if flow.inbound and flow.system not in (layout.source, *targets)}
        plain = {name for name, flow in layout.readers.items() if not flow.transform_out}
        _turn(toml, layout, layout.source, "both", "in", plain - fed)


def turning_entities(layout: Layout, target: str, entities: Collection[str]) -> set[str]:
    """Return those of the entities whose flow in a one-way target can become two-way."""
    config = layout.config
    flows = [flow for flow in layout.flows_in(target) if flow.entity in entities and not config.two_way(flow)]
    fixed = {flow.entity for flow in flows if not (holds_rows(config, flow) and can_turn(flow))}
    return {flow.entity for flow in flows} - fixed


def make_two_way(toml: TomlText, layout: Layout, targets: Sequence[str], entities: Collection[str]) -> None:
    """Let the source take changes of these entities, and read them in these targets."""
    for target in targets:
        _turn(toml, layout, target, "out", "both", turning_entities(layout, target, entities))
    unwritten = {name for name in entities if not layout.config.two_way(layout.readers[name])}
    _turn(toml, layout, layout.source, "in", "both", unwritten)


def _turn(toml: TomlText, layout: Layout, system: str, old: str, new: str, entities: set[str]) -> None:
    staying = dict.fromkeys(flow.entity for flow in layout.config.flows_of(system) if flow.entity not in entities)
    FlowTables(toml, system).turn(old, new, entities, [name for name in staying if name not in layout.section_entities])
