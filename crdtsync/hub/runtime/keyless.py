"""Gives the records of a table without a key new keys, when a table that it refers to gets local ids.

Such a record is named by its values.  A local id has to be translated, so it leaves the name and becomes a part of the
key; see `config/keyless.py`.  The record takes its links along, so a change that is still due is delivered as before.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from crdtsync.errors import ConfigError
from crdtsync.hub.config.ids import holds_rows
from crdtsync.hub.connectors.sql.multisets import row_name
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.spelling import joined_key, key_text, split_key
from crdtsync.hub.mapping.mapper import NULL_PART
from crdtsync.hub.records.claims import adopt_rows
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.ids.former_copies import History
from crdtsync.hub.spec import COPIES
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.gate.addresses import rekey_former
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.inventory.decisions import Copy, Decisions
from crdtsync.hub.store.links.edit import Rules, Snapshot, fields_of
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs import dead_letters

RECORDS_AT_ONCE = 100  # in one batch
HISTORIES_AT_ONCE = 5000  # for which the change log is read once
NO_RULES = Rules({}, history=False)


def _new_references(pipeline: Pipeline, entity: str, before: Decisions) -> list[str] | None:
    """None unless the records need new keys.  Numbers that were copied untranslated are left to the gate's preview."""
    flows, old = [each.as_first_named() for each in pipeline.config.flows_about(entity)], before.key_references
    new = decisions.key_references(flows[0].key, flows[0].map) if flows else None
    if old is None or new is None or not set(old) < set(new):
        return None
    return None if any(map(before.may_be_untranslated, set(new) - set(old))) else new


def check(pipeline: Pipeline, entity: str, before: Decisions) -> None:
    """Raises ConfigError if the records need new keys, and cannot get them."""
    config = pipeline.config
    if _new_references(pipeline, entity, before) is None:
        return
    others = [
        flow for flow in config.flows_about(entity) if flow.link in before.holders and not holds_rows(config, flow)
    ]
    place = f"{config.where('entities', entity)}: {entity} has no key, so its new references rename its records."
    if others:
        remedy = f"Give the entity another name, and {others[0].name} an empty `resource` to fill."
        raise ConfigError(f"{place} {others[0].system} would then have each of them twice. {remedy}")
    if config.entities[entity].has_personal_fields:
        remedy = "Wait until the hub has delivered all changes, and give the entity another name."
        raise ConfigError(f"{place} Its personal data is encrypted for the old names. {remedy}")


def rename_records(pipeline: Pipeline, entity: str, before: Decisions) -> None:
    """If they need it.  No task may be running.  It can be repeated until the new decisions are stored."""
    if (new := _new_references(pipeline, entity, before)) is None or before.key_references is None:
        return
    store, renamer = pipeline.state, _Renamer(pipeline, entity, before.key_references, new)
    prefix = state.merged_prefix(entity)
    keys = (name.removeprefix(prefix) for name in store.bucket.keys(prefix))
    for many in chunks(filter(renamer.is_old, keys), HISTORIES_AT_ONCE):
        deleted = [record.key for record in Work(store).records(entity, many) if not record.merged.exists]
        histories = History.of(store, entity, Copy(), deleted)
        for some in chunks(many, RECORDS_AT_ONCE):
            with pipeline.work() as work:
                work.atomic = True
                for record in work.records(entity, some):
                    renamer.move(work, record, histories[record.key].last_values if record.key in histories else {})
    _keep_addresses(pipeline, entity, before)


def _keep_addresses(pipeline: Pipeline, entity: str, before: Decisions) -> None:
    """Tell the gate that these are the tables which it knows."""
    store, flows = pipeline.state, {flow.link: flow for flow in pipeline.config.flows_about(entity)}
    published = store.rows.get(state.CONFIG)
    for row in published["flows"]:
        if row["entity"] == entity and row["link"] in flows:
            row["key"], row["first_names"] = flows[row["link"]].key, flows[row["link"]].first_names
    store.put_large(state.CONFIG, published)
    for link, holder in before.holders.items():
        flow = flows.get(link) or next(iter(flows.values()))
        rekey_former(store, holder.system, flow)
        if holder.writer or holder.copy:  # also a copy that has left the file, since it may return
            adopt_rows(store, link, flow)


class _Renamer:
    def __init__(self, pipeline: Pipeline, entity: str, old: list[str], new: list[str]) -> None:
        self._old, self._new, self._fields = old, new, pipeline.mergers[entity].fields
        self._flows, self._prefixes = pipeline.config.flows_about(entity), list(pipeline.layouts.links[entity])
        self._dropped = set(new).difference(*(flow.map for flow in self._flows))  # they are no longer fields

    def is_old(self, key: str) -> bool:
        return key.count("/") == len(self._old)

    def move(self, work: Work, record: Record, last_values: Snapshot) -> None:
        """A record whose values are no longer known is forgotten.  If a table has its row, that is read again."""
        links = {prefix: work.link(record, prefix) for prefix in self._prefixes}
        candidates = [record.merged.values, last_values, *(fields_of(link.known) for link in links.values())]
        key = next(filter(None, (self._new_key(record.key, values) for values in candidates if values)), None)
        record.delete = True
        work.late |= {prefix + record.key: None for prefix in (state.merged_prefix(record.entity), *links)}
        work.late |= {state.DEAD_LETTERS + dead_letters.delivery_id(flow, record.key): None for flow in self._flows}
        if key is None:
            return
        target, merged, kept = work.record(record.entity, key), record.merged, self._kept
        target.merged = replace(merged, values=kept(merged.values), winners=kept(merged.winners))
        target.merged.last_settled = target.merged.mirrored = None
        target.merged_changed, target.updates = True, dict(target.merged.values)
        for prefix, link in links.items():
            if link != Link():
                by_field = {name: kept(getattr(link, name)) for name in ("known", "edits", "written", "pending")}
                target.links[prefix], target.dirty[prefix] = replace(link, refused={}, **by_field), NO_RULES

    def _kept(self, by_field: dict[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in by_field.items() if name not in self._dropped}

    def _new_key(self, key: str, stored: Snapshot) -> str | None:
        """None unless these values make the old key."""
        *parts, name = split_key(key, len(self._old) + 1)
        values = {field: value for field, value in self._fields.unseal(stored).items() if field != COPIES}
        if self._name(values, self._old) != name:
            return None
        texts = {field: NULL_PART if values.get(field) is None else key_text(values[field]) for field in self._new}
        texts |= zip(self._old, parts, strict=True)
        return joined_key([*(texts[field] for field in self._new), self._name(values, self._new)])

    def _name(self, values: Snapshot, references: list[str]) -> str:
        return row_name({field: value for field, value in values.items() if field not in references}, len(references))
