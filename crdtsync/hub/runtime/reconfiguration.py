"""Brings the stored state in line with a hub file that has changed, or refuses the change."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from crdtsync.errors import ConfigError, Conflict
from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.derived import verified_as
from crdtsync.hub.config.elsewhere import require_settings
from crdtsync.hub.config.risks import risks
from crdtsync.hub.config.routes import consumer_name
from crdtsync.hub.config.sites.members import members_with_subsets
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.stored import has_values
from crdtsync.hub.recovery import restored_hub
from crdtsync.hub.recovery.open_gaps import drop_other_gaps
from crdtsync.hub.rules.privacy import dependents
from crdtsync.hub.runtime import continuity, counters, merging
from crdtsync.hub.spec import Entity, Field, Flow, HubConfig
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.merge import level_conflicts
from crdtsync.hub.stages.sagas import changes as saga_changes
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import retirement
from crdtsync.hub.store.logs import change_starts, cursors, runs

log = logging.getLogger("crdtsync.hub")

OWN_FORM = ("sum", "union", "ledger")  # policies whose edits are not plain values
FIRST_FIELD_KEYS = {"merge", "type", "order", "review_above", "min", "references", "pii", "priority", "deadline"}


def check(pipeline: Pipeline) -> None:
    """Raises ConfigError for a change that the stored records cannot follow.  It must write nothing."""
    config, rows, cipher = pipeline.config, pipeline.state.rows, pipeline.cipher
    require_settings(config.whole, pipeline.state.writer)
    for node, place, text in members_with_subsets(config.whole):
        if node == pipeline.state.writer or node not in pipeline.state.node.members():  # the office has to remove it
            raise ConfigError(f"{place}: {text}", changed="")
    pipeline.state.check_format()
    retirement.refuse_what_was_removed(config.whole, pipeline.state)
    try:
        if cipher is not None:
            cipher.unseal(rows.get(state.KEY_CHECK))
    except ValueError as error:
        raise ConfigError(f"{config.where('hub', 'pii_key')}: {error}") from None
    if config.site:  # the office has checked the rest before it shared the file
        return
    _check_partitions(pipeline)
    continuity.check(pipeline)
    saga_changes.check(config, pipeline.state)
    before = rows.get(state.CONFIG, {"entities": {}, "flows": []})
    for name, entity in config.entities.items():
        if entity.sql and rows.get(state.DERIVED + name) is None and _has_edited_records(pipeline, name):
            place = config.where("entities", name, "sql")
            raise ConfigError(
                f"{place}: {name} has data, which the query would replace. Derive an entity with a new name."
            )
        if name not in before["entities"] and not pipeline.state.has_had(name):
            _check_deadlines(pipeline, name)
        old_fields = before["entities"].get(name, {"fields": {}})["fields"]
        old = {field: (each["merge"], each["pii"]) for field, each in old_fields.items()}
        for field, refusal in forbidden_changes(config, name, old):
            if has_values(pipeline.state, name, field):
                raise refusal
    counters.check(pipeline, before["entities"])
    keys = {flow["name"]: flow.get("first_names", {}).get("key", flow["key"]) for flow in before["flows"]}
    for flow in (each.as_first_named() for each in config.flows):
        if keys.get(flow.name, flow.key) != flow.key and not flow.is_keyless:
            log.warning("%s has a new `key`. Records under keys that it no longer has stay until deleted.", flow.name)


def _check_deadlines(pipeline: Pipeline, entity: str) -> None:
    """An entity's keys cannot expire, so the entries of a cache under its name would stay, and become records."""
    bucket = pipeline.state.bucket
    keys = bucket.timed_keys(f"{entity}:")
    if any(bucket.ttl(key) is not None for key in keys):  # the error names none, since it may be a session's secret
        raise ConfigError(
            f"{pipeline.config.where('entities', entity)}: keys that begin with '{entity}:' have deadlines, as those "
            f"of a cache do. The hub would take them for records of {entity}, and write them to its systems.",
            hint="Move the cache to another bucket, such as database 1 for Redis clients, and delete these keys or "
            "let them expire. Or give the entity another name.",
        )


def _check_partitions(pipeline: Pipeline) -> None:
    """A record stays in the partition that it was stored in."""
    config, store = pipeline.config, pipeline.state
    file = config.whole if config.partition is None else config
    for name, entity in file.entities.items():
        before = store.rows.get(state.PARTITIONS + name)
        if before is None and entity.is_partitioned and next(store.bucket.keys(state.entity_prefix(name)), None):
            before = 1
        if before not in (None, entity.partitions):
            raise ConfigError(
                f"{config.where('entities', name, 'partitions')}: {name} has run with partitions = {before}, which "
                "cannot be changed. Give the entity a new name. Its records are then read from the systems again."
            )


def forbidden_changes(
    config: HubConfig, entity: str, before: Mapping[str, tuple[str, bool]]
) -> Iterator[tuple[str, ConfigError]]:
    """Yield each field that may not change so if it has data, with the error.  `before` has `merge` and `pii`."""
    fields = config.entities[entity].fields
    for field in {*before, *fields}:
        new = fields.get(field, Field())
        if change := _forbidden(*before.get(field, ("lww", False)), new.merge, new.pii):
            policies = {before.get(field, ("lww",))[0], new.merge}
            has_detour = change.startswith("change") and policies.intersection(OWN_FORM) == {"sum"}
            advice = "Change it to lww first." if has_detour else "Add a field with a new name."
            text = f"`{field}` has data, so it cannot {change}. {advice}"
            yield field, ConfigError(f"{config.where('entities', entity, 'fields', field)}: {text}")


def _forbidden(old: str, was_personal: bool, new: str, personal: bool) -> str:
    if was_personal and not personal:
        return "stop being personal data"
    if old != new and {old, new} != {"lww", "sum"} and (old in OWN_FORM or new in OWN_FORM):
        return f"change from {old} to {new}"
    return ""


def _has_edited_records(pipeline: Pipeline, entity: str) -> bool:
    return bool(pipeline.layouts.links[entity]) or next(pipeline.state.bucket.keys(f"{entity}:"), None) is not None


def publish(pipeline: Pipeline) -> None:
    """Store what operators' tools need to know of the file.  It has no settings of systems, and so no secrets."""
    config, rows = pipeline.config, pipeline.state.rows
    flows = [
        {
            **_published_flow(route.flow),
            "two_way": route.two_way, "links": route.link_prefix, "link": route.flow.link,
            "consumer": consumer_name(route) if route.flow.outbound else "", "fingerprint": route.fingerprint,
            **({"purges": True} if route.purges else {}),
        }
        for route in pipeline.routes.values()
    ]  # fmt: skip
    for flow in flows:
        if movements := flow["movements"]:
            flow["movements"] = {key: movements.get(key, "") for key in ("field", "returns")}  # for the tools
    systems = {
        name: {
            "type": system.type,
            "nodes": system.nodes,
            "poll_interval": float(system.poll_interval),
            "can_scan": connector_can(config, name, "scan"),
        }
        for name, system in config.systems.items()
    }
    if rows.get(state.FORMAT_KEY) is None:
        rows.put(state.FORMAT_KEY, state.FORMAT)
    checked = sorted(entity for entity, merger in pipeline.mergers.items() if merger.write_checks.checks_calls)
    if checked != rows.get(state.CHECKED, []) and not pipeline.state.is_sites_copy:
        rows.put(state.CHECKED, checked)
    published = {"entities": _published_entities(config), "systems": systems, "flows": flows}
    if config.partition is None and (risky := [message for _, message in risks(config.whole)]):
        published["risks"] = risky
    counters.note_forms(pipeline)
    saga_changes.note_new(config, pipeline.state)
    _note_unread_flows(pipeline)
    _note_unrestricted_flows(pipeline)
    pipeline.state.put_large(state.CONFIG, published | _publish_partitions(pipeline))
    _note_starts(pipeline)
    for entity, links in pipeline.layouts.links.items():
        if not pipeline.state.has_had(entity):
            _remove_expired(pipeline, entity)
        rows.put(state.LINKS + entity, links)
    if pipeline.cipher is not None:
        rows.put(state.KEY_CHECK, pipeline.cipher.seal("key", state.KEY_CHECK))


def _remove_expired(pipeline: Pipeline, entity: str) -> None:
    """Listing an entity makes the deadlines of its keys void, which would show the expired ones again."""
    bucket = pipeline.state.bucket
    for key in bucket.timed_keys(f"{entity}:"):
        with suppress(Conflict), bucket.transaction(key):  # a program that writes the key meanwhile keeps its write
            if key not in bucket:
                bucket.delete(key)


def _note_unread_flows(pipeline: Pipeline) -> None:
    """A partition that no longer runs cannot `drop_leftovers`, so it gets a gap if its flow returns."""
    rows, flows = pipeline.state.rows, pipeline.config.whole.flows
    read = {flow.name for flow in flows if flow.inbound}
    for flow in rows.get(state.CONFIG, {}).get("partitioned_flows", ()):
        if flow["direction"] != "out" and flow["name"] not in read:
            rows.put(state.UNREAD + flow["name"], True)


def _note_unrestricted_flows(pipeline: Pipeline) -> None:
    """A flow of changes that gets its first rule may have sent any record."""
    for flow in pipeline.state.rows.get(state.CONFIG, {}).get("flows", ()):
        route = pipeline.routes.get(flow["name"])
        if route and route.flow.deliver == "changes" and route.flow.restriction and not flow.get("restriction"):
            pipeline.state.rows.put(state.UNNOTED + flow["name"], True)


def _publish_partitions(pipeline: Pipeline) -> dict[str, Any]:
    """Store how each entity is divided.  Returns what the main hub's description says about that."""
    config = pipeline.config
    entities = config.file.entities.values() if config.file else ()
    divided = {entity.name: entity.partitions for entity in entities if entity.is_partitioned}
    for name, partitions in divided.items():
        pipeline.state.rows.put(state.PARTITIONS + name, partitions)
    if config.file is None or config.partition is not None:
        return {}
    flows = [_published_flow(flow) for flow in config.file.flows if flow.entity in divided]
    return {"partitions": divided, "partitioned_flows": flows}


def _published_flow(flow: Flow) -> dict[str, Any]:
    published: dict[str, Any] = _plain(msgspec.structs.replace(flow, options=None, fields={}))
    del published["unexplained"]  # no tool needs it, and a node of the previous release would refuse its default
    return published


def _published_entities(config: HubConfig) -> dict[str, Any]:
    """Without the unused keys, since a node of the previous release refuses those that it does not know."""
    entities: dict[str, Any] = _plain(config.entities)
    unused, unused_in_field = _plain(Entity()), _plain(Field())
    for entity in entities.values():
        for key in entity.keys() - {"name", "schema", "rules", "fields"}:
            if entity[key] == unused[key]:
                del entity[key]
        for field in entity["fields"].values():
            for key in field.keys() - FIRST_FIELD_KEYS:
                if field[key] == unused_in_field[key]:
                    del field[key]
    return entities


def _note_starts(pipeline: Pipeline) -> None:
    """New flows that deliver every change begin now."""
    for route in pipeline.routes.values():
        if route.flow.deliver == "changes":
            change_starts.note(pipeline.state, route.flow, route.fingerprint, pipeline.clock.time())


def _plain(value: Any) -> Any:
    return msgspec.to_builtins(value, enc_hook=float)


def drop_leftovers(pipeline: Pipeline) -> None:
    """Remove the cursors and backfills of flows that have gone or changed, so that one that returns starts again."""
    if pipeline.config.site:  # its file may be behind the office's
        return
    store, routes = pipeline.state, pipeline.routes
    outbound = {name: route for name, route in routes.items() if route.flow.outbound}
    for name in [name for name, _ in store.rows.items(state.LOG_PLACES) if name not in outbound]:
        store.rows.delete(state.LOG_PLACES + name)
    for name, cursor in cursors.load_all(store).items():
        if name in outbound and cursor.fingerprint == outbound[name].fingerprint:
            del outbound[name]  # it reads the change log, and needs no consumer
        else:
            store.rows.delete(state.CURSORS + name)
    current = {consumer_name(route) for route in outbound.values()}
    current |= {name for entity in pipeline.config.entities for name in merging.consumer_names(entity)}
    for info in store.node.consumers(bucket=store.name, count=False):
        if info.name.startswith(("hub:", "hub-records:", "hub-links:")) and info.name not in current:
            store.node.delete_consumer(info.name, bucket=store.name)
    for name, _ in list(store.rows.items(state.DERIVED)):
        if name in pipeline.config.entities and not pipeline.config.entities[name].sql:
            store.rows.delete(state.DERIVED + name)
    verified = {*routes, *(verified_as(entity) for entity in pipeline.config.entities.values() if entity.sql)}
    divided = {flow.name for flow in pipeline.config.whole.flows if pipeline.config.partition is None} - set(routes)
    read = {name for name, route in routes.items() if route.flow.inbound}
    scheduled = [route.flow for route in routes.values() if route.flow.schedule]
    for rows, prefix, names in (
        (store.rows, runs.key_of("", "in"), {flow.name for flow in scheduled if flow.inbound}),
        (store.rows, runs.key_of("", "out"), {flow.name for flow in scheduled if flow.outbound}),
        (store.rows, state.BACKFILLS, read),
        (store.rows, state.BACKFILL_REQUESTS, read),
        (store.rows, state.BRAKES, set(routes)),
        (store.rows, state.VERIFY_REQUESTS, verified),
        (store.logs, state.VERIFIED, verified),
        (store.rows, change_starts.STARTS, {name for name, route in routes.items() if route.flow.deliver == "changes"}),
    ):
        rows.delete_all([prefix + name for name, _ in rows.items(prefix) if name not in names])
    drop_other_gaps(store, verified | divided)
    restored_hub.drop_leftovers(store, read | divided)
    dependents.drop_leftovers(pipeline.config, store)
    saga_changes.adopt(pipeline.config, store)
    for id, row in list(store.rows.items(state.OPEN_CONFLICTS)):
        if row["kind"] == flow_conflicts.DROPPED and row["flow"] in pipeline.config.whole.systems:
            continue
        if flow_conflicts.is_about_flow(row) and row["flow"] not in (*routes, *divided):
            flow_conflicts.lapse(store, id, "The flow was removed.")
        elif row["kind"] in ("deletions", "restore") and row["flow"] in routes.keys() - read:
            flow_conflicts.lapse(store, id, "The flow no longer reads its system.")
        elif row["kind"] == level_conflicts.KIND and not _is_judged(pipeline, row):
            flow_conflicts.lapse(store, id, "No flow writes this level to the system any more.")


def _is_judged(pipeline: Pipeline, conflict: dict[str, Any]) -> bool:
    place = (conflict["sides"][0]["system"], conflict["entity"])
    routes = (route for route in pipeline.routes.values() if (route.flow.system, route.flow.entity) == place)
    field = conflict.get(level_conflicts.FIRST, conflict["field"])
    return "link" in conflict or any(field in route.offers for route in routes)
