"""Makes a column a counter or ends that, by the hub file or by a person's answer, and gives lost amounts back."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from itertools import islice
from typing import Any

from crdtsync.errors import ConfigError
from crdtsync.hub.config.branches import branch_systems
from crdtsync.hub.config.counters import answer_for, may_be_counter, store_answer
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.mapping.values import converter
from crdtsync.hub.operations.status import heartbeats
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.counter_forms import FORMS, Forms, load_forms, store_forms, sums_of
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.stored import has_values, read_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import STORE, Entity, Field, HubConfig
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.merge import counter_questions
from crdtsync.hub.stages.merge.corrections import correct
from crdtsync.hub.stages.merge.lost_updates import LOST, is_number, lost_amounts, set_lost_amounts
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

SLICE = 250  # records in a unit of work
SAMPLE = 1000  # records whose values show whether a field is a number


# -- a start or a reload


def check(pipeline: Pipeline, published: dict[str, Any]) -> None:
    """Raise ConfigError for a switch that cannot be made.  `published` has the entities of the last file."""
    for entity in pipeline.config.entities.values():
        forms = _forms(pipeline.state, entity, published)
        for name in sorted(forms.differences(entity) - forms.mixed):
            reason = _obstacle(pipeline, entity, name, entity.fields.get(name, Field()))
            if reason and has_values(pipeline.state, entity.name, name):
                raise refusal(pipeline.config, entity, name, reason)


def refusal(config: HubConfig, entity: Entity, name: str, reason: str) -> ConfigError:
    place = config.where("entities", entity.name, "fields", name)
    change = "become" if name in sums_of(entity) else "stop being"
    return ConfigError(f"{place}: `{name}` has data, and cannot {change} a counter: {reason}")


def note_forms(pipeline: Pipeline) -> None:
    """Store the forms that the edits have, before the file is published.  A field without data needs no switch."""
    store = pipeline.state
    published = store.rows.get(state.CONFIG, {}).get("entities", {})
    for entity in pipeline.config.entities.values():
        forms = _forms(store, entity, published)
        empty = {name for name in forms.differences(entity) - forms.mixed if not has_values(store, entity.name, name)}
        if empty or store.rows.get(FORMS + entity.name) is None:
            store_forms(store, entity, Forms(forms.sums ^ empty, forms.mixed))


def _forms(store: State, entity: Entity, published: dict[str, Any]) -> Forms:
    """Earlier releases stored no forms.  They refused every switch, so their last file has the counters."""
    if store.rows.get(FORMS + entity.name) is not None or entity.name not in published:
        return load_forms(store, entity)
    return Forms({name for name, field in published[entity.name]["fields"].items() if field["merge"] == "sum"}, set())


def _obstacle(pipeline: Pipeline, entity: Entity, name: str, field: Field) -> str:
    """Return why a field cannot be switched to `field` and what to do, or an empty text."""
    reason = obstacle_in_setup(pipeline.config, pipeline.routes, pipeline.state, entity, field)
    return reason or (obstacle_in_values(pipeline.state, entity.name, name) if field.merge == "sum" else "")


def obstacle_in_setup(config: HubConfig, by_flow: dict[str, Route], store: State, entity: Entity, field: Field) -> str:
    routes = [by_flow[flow.name] for flow in config.flows_about(entity.name) if not flow.movements]
    if coarse := [route.flow.system for route in routes if route.flow.inbound and route.rules.history]:
        return f"{coarse[0]} does not report every change in order. Add a field with a new name."
    if field.review_above is not None:
        return "it has `review_above`. Remove that for this change, and add it again afterwards."
    others = {node: beat for node, beat in heartbeats(store).items() if node != store.node.name}
    merging = next((system.nodes[:1] for system in config.systems.values() if system.nodes), [])
    linked = (config.systems[route.flow.system] for route in routes if route.flow.inbound or route.moves_rows)
    branches = branch_systems(config)
    if others and any(system.nodes[:1] != merging and system.name not in branches for system in linked):
        return (
            f"the systems of {entity.name} do not all run on the node that merges. Give all systems the same `nodes` "
            "on every node first. They can part again once the status has no note about the change."
        )
    return ""


def obstacle_in_values(store: State, entity: str, name: str) -> str:
    convert = converter(Field("sum"))
    for row in islice(store.bucket.items(state.merged_prefix(entity)), SAMPLE):
        try:
            convert(read_published(row.value).values.get(name))
        except ValueError:
            return f"its value in the record {row.key.rpartition('/m/')[2]} is no number. Correct that first."
    return ""


# -- an answer


def answer(pipeline: Pipeline, request: dict[str, Any]) -> None:
    """Carry out an answer.  A partition also gets one if it has not asked.  Hold the pipeline's lock."""
    store, entity, name, by = pipeline.state, request["entity"], request["counter"], request["by"]
    if entity not in pipeline.mergers or answer_for(store, entity, name) is not None:
        return
    key = state.OPEN_CONFLICTS + counter_questions.question_id(entity, name)
    row, is_counter = store.rows.get(key), request["side"] == counter_questions.YES
    if is_counter and (reason := _obstacle(pipeline, pipeline.config.entities[entity], name, Field("sum"))):
        log.warning("%s.%s cannot become a counter: %s", entity, name, reason)
        if row is not None:
            store.rows.put(key, row | {"reason": f"The resolution by {by} was refused: {reason}"})
        return
    with store.bucket.batch():
        store_answer(store, entity, name, is_counter=is_counter)
        if row is not None:
            flow_conflicts.resolve(store, row, counter_questions.ANSWERS[request["side"]], by, request["reason"])


# -- the passes of the node that merges


def catch_up(pipeline: Pipeline) -> Iterator[bool]:
    """End the switches, and settle the lost amounts of the columns that are decided.  A repeat does no harm.

    It yields True after each slice, and False while this node does not run all the systems that a switch needs.
    """
    config, store = pipeline.config, pipeline.state
    for row in flow_conflicts.open_conflicts(store, counter_questions.KIND):
        if row["entity"] in config.entities and not may_be_counter(config, row["entity"], row["field"]):
            flow_conflicts.lapse(store, row["id"], "The hub file now says how the column is merged.")
    for entity in config.entities.values():
        if names := load_forms(store, entity).differences(entity):
            yield from _convert_all(pipeline, entity.name)
            log.info("All records of %s follow the new `merge` of %s", entity.name, ", ".join(sorted(names)))
        prefix = f"{LOST}{entity.name}/"
        for some in chunks(store.rows.items(prefix), SLICE):
            names = {name for _, amounts in some for name in amounts}
            decided = {name for name in names if _is_decided(pipeline, entity.name, name)}
            with pipeline.work() as work:
                if not pipeline.merging:
                    return
                for record in work.records(entity.name, [key for key, amounts in some if decided & amounts.keys()]):
                    _settle_amounts(pipeline, work, record, decided)
            yield True


def _convert_all(pipeline: Pipeline, entity: str) -> Iterator[bool]:
    switch, prefix = pipeline.switches[entity], state.merged_prefix(entity)
    slices = chunks(pipeline.state.bucket.items(prefix), SLICE)
    while True:
        with pipeline.work() as work:
            if is_able := work.entity(entity).layout.converts:
                if (rows := next(slices, None)) is None:
                    switch.finish()
                    return
                work.records(entity, [row.key.removeprefix(prefix) for row in rows if switch.may_concern(row.value)])
        yield is_able


def _is_decided(pipeline: Pipeline, entity: str, name: str) -> bool:
    return not may_be_counter(pipeline.config, entity, name) or answer_for(pipeline.state, entity, name) is False


def _settle_amounts(pipeline: Pipeline, work: Work, record: Record, decided: set[str]) -> None:
    """A counter gets its amount back, in the batch that deletes the amount.  Any other field's is forgotten."""
    amounts, merger = lost_amounts(work, record), pipeline.mergers[record.entity]
    for name in sorted(decided & amounts.keys()):
        amount, value = amounts.pop(name), record.merged.values.get(name)
        if merger.fields.entity.fields.get(name, Field()).merge == "sum" and is_number(value):
            record.cause.system = STORE
            record.cause.correlation = f"conflict-{counter_questions.question_id(record.entity, name)}"
            correct(record, name, 0, amount, record.clock.time(), seen=record.merged.time_of(name))
    set_lost_amounts(record, amounts)
