"""Brings the stored state in line with a hub file that has changed, or refuses the change."""

from __future__ import annotations

import itertools
import logging
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from crdtsync.errors import ConfigError
from crdtsync.hub import state
from crdtsync.hub.config.routes import Route, consumer_name
from crdtsync.hub.edits.edit import OLD, VALUE
from crdtsync.hub.edits.link import Link
from crdtsync.hub.pii import is_sealed
from crdtsync.hub.runtime import merging
from crdtsync.hub.runtime.pipeline import Pipeline

log = logging.getLogger("crdtsync.hub")

OWN_FORM = ("sum", "union", "ledger")  # policies whose edits are not plain values


def check(pipeline: Pipeline) -> None:
    """Raises ConfigError for a change that the stored records cannot follow."""
    config, rows, cipher = pipeline.config, pipeline.state.rows, pipeline.cipher
    pipeline.state.check_format()
    try:
        if cipher is not None:
            cipher.unseal(rows.get(state.KEY_CHECK))
    except ValueError as error:
        raise ConfigError(f"{config.where('hub', 'pii_key')}: {error}") from None
    before = rows.get(state.CONFIG, {"entities": {}, "flows": []})
    for name, entity in config.entities.items():
        old_fields = before["entities"].get(name, {"fields": {}})["fields"]
        for field in {*old_fields, *entity.fields}:
            old, new = old_fields.get(field, {"merge": "lww", "pii": False}), entity.fields.get(field)
            change = _forbidden(old["merge"], old["pii"], new.merge if new else "lww", bool(new and new.pii))
            if change and _has_values(pipeline, name, field):
                place = config.where("entities", name, "fields", field)
                raise ConfigError(f"{place}: `{field}` has data, so it cannot {change}. Add a field with a new name.")
    keys = {flow["name"]: flow["key"] for flow in before["flows"]}
    for flow in config.flows:
        if keys.get(flow.name, flow.key) != flow.key:
            log.warning("%s has a new `key`. Records under keys that it no longer has stay until deleted.", flow.name)


def _forbidden(old: str, was_personal: bool, new: str, personal: bool) -> str:
    if was_personal and not personal:
        return "stop being personal data"
    if old != new and (old in OWN_FORM or new in OWN_FORM):
        return f"change from {old} to {new}"
    return ""


def _has_values(pipeline: Pipeline, entity: str, field: str) -> bool:
    return any(field in row[5] for _, row in pipeline.state.rows.items(state.merged_prefix(entity)))


def publish(pipeline: Pipeline) -> None:
    """Store what operators' tools need to know of the file.  It has no settings of systems, and so no secrets."""
    config, rows = pipeline.config, pipeline.state.rows
    flows = [
        {
            **_plain(msgspec.structs.replace(route.flow, options=None, fields={})),
            "two_way": route.two_way, "links": route.links, "link": route.flow.link,
            "consumer": consumer_name(route) if route.flow.outbound else "", "fingerprint": route.fingerprint,
        }
        for route in pipeline.routes.values()
    ]  # fmt: skip
    systems = {name: {"type": system.type, "nodes": system.nodes} for name, system in config.systems.items()}
    rows.put(state.FORMAT_KEY, state.FORMAT)
    rows.put(state.CONFIG, {"entities": _plain(config.entities), "systems": systems, "flows": flows})
    for entity, links in pipeline.links.items():
        rows.put(state.LINKS + entity, links)
    if pipeline.cipher is not None:
        rows.put(state.KEY_CHECK, pipeline.cipher.seal("key", state.KEY_CHECK))


def _plain(value: Any) -> Any:
    return msgspec.to_builtins(value, enc_hook=float)


def drop_leftovers(pipeline: Pipeline) -> None:
    """Remove the cursors and backfills of flows that have gone or changed, so that one that returns starts again."""
    store, routes = pipeline.state, pipeline.routes
    current = {consumer_name(route) for route in routes.values() if route.flow.outbound}
    current |= {name for entity in pipeline.config.entities for name in merging.consumer_names(entity)}
    for info in store.node.consumers(bucket=store.name):
        if info.name.startswith(("hub:", "hub-records:", "hub-links:")) and info.name not in current:
            store.node.delete_consumer(info.name, bucket=store.name)
    for name, _ in list(store.rows.items(state.BACKFILLS)):
        if name not in routes or not routes[name].flow.inbound:
            store.rows.delete(state.BACKFILLS + name)


def convert_links(pipeline: Pipeline, route: Route) -> Iterator[None]:
    """Adapt a flow's links to fields that it reads in a new way.  Yields between slices; it can be repeated.

    Otherwise the next snapshot would differ from the last in such a field, and count as a fresh edit of it.
    """
    flow, fields, rows = route.flow, route.mapper.fields, pipeline.state.rows
    now: dict[str, list[Any]] = {name: [path, "", False] for name, path in flow.map.items()}
    now |= {name: [flow.map.get(name, name), spec.type, spec.pii] for name, spec in flow.fields.items()}
    key = state.READINGS + state.digest(route.links)
    before = rows.get(key, now)
    changed = {
        name: (before.get(name, [name, "", False]), now.get(name, [name, "", False])) for name in {*before, *now}
    }
    moved = {name for name, (old, new) in changed.items() if old[0] != new[0] and name in now}
    retyped = {name for name, (old, new) in changed.items() if old[1:] != new[1:]} - moved
    keys = iter(pipeline.state.bucket.keys(route.links) if moved or retyped else ())
    while some := list(itertools.islice(keys, 250)):
        with pipeline.work() as work:
            for name in some:
                record = work.record(flow.entity, name[len(route.links) :])

                def convert(field: str, value: Any, key: str = record.key) -> Any:
                    value = (
                        value if is_sealed(value) or field not in fields.converters else fields.converters[field](value)
                    )
                    return fields.seal(key, {field: value})[field]

                _convert(work.link(record, route.links), moved, retyped, convert)
                record.dirty[route.links] = route.rules
                record.touch(None)
        yield
    rows.put(key, now)


def _convert(link: Link, moved: set[str], retyped: set[str], convert: Callable[[str, Any], Any]) -> None:
    link.history = None  # it starts again from what is known
    for name in (moved | retyped) & link.known.keys():
        link.written.pop(name, None)
        link.pending.pop(name, None)
        try:
            link.known[name] = convert(name, link.known[name])
            if (edit := link.edits.get(name)) and not isinstance(edit[VALUE], dict):
                edit[VALUE], edit[OLD] = convert(name, edit[VALUE]), None
        except ValueError:
            del link.known[name]
        if name in moved:
            link.known.pop(name, None)
