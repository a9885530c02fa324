"""Decides what a flow has to write for some records, and records the results.  It makes no calls to the system."""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from crdtsync.hub import state
from crdtsync.hub.commit import dead_letters
from crdtsync.hub.commit.work import Record, Work
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event, Result, Write
from crdtsync.hub.edits.aliases import note_aliases
from crdtsync.hub.edits.edit import EXISTS, NEVER
from crdtsync.hub.edits.link import UNKNOWN, Intent, Link
from crdtsync.hub.edits.snapshots import Snapshot
from crdtsync.hub.mapping.validation import Invalid
from crdtsync.hub.merge.merged import VERSION_STEP, Published
from crdtsync.hub.pii import masked
from crdtsync.hub.runtime.pipeline import Pipeline

log = logging.getLogger("crdtsync.hub")


@dataclass(slots=True)
class Item:
    """A planned write."""

    write: Write
    values: Snapshot  # the entity's fields that it sends, with personal data sealed
    error: str = ""  # why it cannot be sent
    digest: str = ""  # one-way: of its content
    intent: Intent | None = None  # two-way


@dataclass(slots=True)
class Plan:
    items: list[Item]
    refs: list[Any]  # of records whose state in the system is in doubt: fetch them, and plan again
    catch_up: bool = False  # a stock level differs without a known cause: read the orders, and plan again
    doubts: dict[str, Snapshot] = field(default_factory=dict)  # by key, the `History.alternatives` behind `refs`


class Outbound:
    """What one-way and two-way flows share: dead letters and the dry run."""

    def __init__(self, pipeline: Pipeline, route: Route) -> None:
        self.pipeline, self.route, self.flow, self.mapper = pipeline, route, route.flow, route.mapper
        self.merged_prefix = state.merged_prefix(route.flow.entity)
        letters = state.DEAD_LETTERS + dead_letters.delivery_id(self.flow, "")[:5]
        self._has_letters = next(iter(pipeline.state.bucket.keys(letters)), None) is not None

    def plan(self, keys: Sequence[str], *, force: bool = False, earlier: Plan | None = None) -> Plan:
        """`force` writes even what was delivered or refused before.

        `earlier` is a plan whose reads have now been made.  With it, no more reads are asked for.
        """
        raise NotImplementedError

    def settle(self, items: list[Item], results: list[Result], attempts: Counter[str]) -> None:
        """Store the results of the items.  `retry` is not final."""
        raise NotImplementedError

    def sending(self, items: list[Item]) -> None:
        """Store what has to survive a crash during the write."""

    def unanswered(self, items: list[Item]) -> None:
        """The system may or may not have applied these."""

    def dry_run(self, items: list[Item]) -> None:
        for item in items:
            what = "delete" if item.write.deleted else f"write {masked(_fields(item.values))!r:.2000} to"
            log.info("%s (dry run) would %s %s:%s", self.flow.name, what, self.flow.entity, item.write.key)

    def _write(self, key: str, merged: Published, values: Snapshot, changed: Snapshot, deleted: bool) -> Item | None:
        """None if the transform drops the record."""
        write = Write(
            key, {}, {}, {}, deleted, merged.erased, None, {}, "", merged.version, merged.time, merged.correlation
        )
        try:
            write.key_data = self.mapper.key_data(key)
            if not deleted:
                data = self.mapper.write(values, merged.values)
                if data is None:
                    return None
                write.data = write.changed = data
                if changed is not values:
                    write.changed = self._changed(data, values, changed)
        except Invalid as error:
            return Item(write, changed, error=str(error))
        return Item(write, changed)

    def _changed(self, data: dict[str, Any], values: Snapshot, changed: Snapshot) -> dict[str, Any]:
        shaped = self.mapper.shape(changed)
        if not self.mapper.transforms_out:
            return shaped
        unchanged = self.mapper.shape(values).keys() - shaped.keys()  # what the transform adds is always sent
        return {name: value for name, value in data.items() if name not in unchanged}

    def _note(self, work: Work, item: Item, result: Result, attempts: Counter[str]) -> None:
        """Keep a record's dead letter in step with its last result."""
        if result.status != "rejected" and not (self._has_letters and result.status == "ok"):
            return
        write = item.write
        id = dead_letters.delivery_id(self.flow, write.key)
        if result.status == "ok":
            work.late[state.DEAD_LETTERS + id] = None
            return
        reason = self.scrub(result.reason, item)
        log.warning("%s: %s:%s is dead letter %s: %s", self.flow.name, self.flow.entity, write.key, id, reason)
        self._has_letters = True
        work.early[state.DEAD_LETTERS + id] = dead_letters.letter(
            id, "delivery", self.flow.system, self.flow, key=write.key, reason=reason,
            attempts=attempts[write.key] or 1, correlation=write.correlation,
            payload=None if write.deleted else _fields(item.values),
        )  # fmt: skip

    def scrub(self, message: str, *items: Item) -> str:
        """A system's message without secrets, and without the personal data of the items, which it may quote."""
        fields = self.mapper.fields
        if self.flow.pii and fields.personal:
            for item in items:
                packed = self.pipeline.state.bucket.lwwregister(self.merged_prefix + item.write.key).value
                for values in (item.values, Published.unpack(packed).values):
                    for value in _texts(fields, values):
                        message = message.replace(value, "***")
        return self.pipeline.config.redact(message)[:2000]


class OneWay(Outbound):
    """Sends the whole record whenever a field of the flow has changed."""

    def __init__(self, pipeline: Pipeline, route: Route) -> None:
        super().__init__(pipeline, route)
        flow = self.flow
        self._selects = bool(flow.map or flow.read_only or (route.mapper.fields.personal and not flow.pii))
        # A flow that sends only part of the records remembers what it sent, to skip changes of the rest.
        self._remembers = self._selects or bool(flow.where or flow.transform)
        self._columns = {path for path in flow.key_paths if path not in flow.map}
        rows, unnoted = pipeline.state.rows, state.UNNOTED + flow.name
        if not self._remembers and not flow.dry_run:
            rows.put(unnoted, True)
        self._unknown = rows.get(unnoted)  # what stands for a missing note: whether the target may have the record
        self._id = state.digest(flow.name)[:8]

    def plan(self, keys: Sequence[str], *, force: bool = False, earlier: Plan | None = None) -> Plan:
        items = []
        # Targets that compare versions or ids must not take a forced write for a repeat.
        extra = 1 + self.pipeline.state.rows.get(state.FORCED + self.flow.name, 0) % (VERSION_STEP - 1) if force else 0
        for key, packed in zip(keys, self.pipeline.state.rows.packed(self.merged_prefix, keys), strict=True):
            merged = Published.unpack(packed)
            if merged.version and (item := self._item(key, merged, force)) is not None:
                item.write.version += extra
                item.write.id = f"{self._id}-{state.short_digest(key)}-{item.write.version:x}"
                items.append(item)
        return Plan(items, [])

    def _item(self, key: str, merged: Published, force: bool) -> Item | None:
        values = merged.values
        if self._selects or not self._columns.isdisjoint(values):
            values = self.mapper.select(values)
        if not self._remembers:
            wanted = merged.exists or self.flow.deletes or merged.erased
            return self._write(key, merged, values, values, not merged.exists) if wanted else None
        sent = self.pipeline.state.rows.get(self._sent_key(key), self._unknown)
        try:
            shown = merged.exists and self.mapper.matches(self.mapper.fields.unseal(merged.values))
        except (Invalid, ValueError) as error:
            return Item(Write(key, {}, {}, {}, correlation=merged.correlation), values, error=str(error))
        item = self._write(key, merged, values, values, False) if shown else None
        if item is None:
            wanted = merged.erased or (self.flow.deletes and (sent or force or not merged.exists))
            return self._write(key, merged, {}, {}, True) if wanted else None
        item.digest = state.digest(self.route.fingerprint, sorted(item.write.data.items()))
        return item if force or item.error or item.digest != sent else None

    def _sent_key(self, key: str) -> str:
        return state.SENT + state.digest(self.flow.name, key)

    def sending(self, items: list[Item]) -> None:
        """Until the result is stored, the target may hold either version."""
        if self._remembers:
            work = Work(self.pipeline.state)
            work.late = {self._sent_key(item.write.key): "?" for item in items}
            work.commit()

    def settle(self, items: list[Item], results: list[Result], attempts: Counter[str]) -> None:
        if not (self._remembers or self._has_letters or any(result.status == "rejected" for result in results)):
            return
        work = Work(self.pipeline.state)  # it touches no record, so it needs no lock
        for item, result in zip(items, results, strict=True):
            self._note(work, item, result, attempts)
            if self._remembers and result.status == "ok":
                work.late[self._sent_key(item.write.key)] = item.digest or ("" if self._unknown else None)
        work.commit()


class TwoWay(Outbound):
    """Sends the fields in which a system differs from the merged record."""

    def plan(self, keys: Sequence[str], *, force: bool = False, earlier: Plan | None = None) -> Plan:
        plan, wanted, informed = Plan([], []), [], earlier is not None
        with self.pipeline.work() as work:
            for key in keys:
                record = work.record(self.flow.entity, key)
                link = work.link(record, self.route.links)
                if link.intent is not None and not link.intent.failed:  # the hub was stopped during the attempt
                    self._changed_link(record, link.unanswered(self.route.rules))
                if not informed and link.intent is None and link.history and link.history.ambiguous and link.ref:
                    plan.refs.append(link.ref)
                    plan.doubts[key] = link.history.alternatives()
                elif intent := link.intent or self._intent(record, link, force):
                    if earlier and not force and self._newly_in_doubt(link, intent, earlier.doubts.get(key, {})):
                        continue  # its link has changed since this batch was read, so a later batch has it again
                    wanted.append((record, link, intent))
                    plan.catch_up |= not informed and intent is not link.intent and self._unexplained(link, intent)
            for record, link, intent in () if plan.refs or plan.catch_up else wanted:
                if item := self._item(record, link, intent):
                    plan.items.append(item)
                    if link.intent is None and not self.flow.dry_run and link.sending(self.route.rules, intent):
                        record.dirty[self.route.links] = self.route.rules
        return plan

    def _intent(self, record: Record, link: Link, force: bool) -> Intent | None:
        merged, flow = record.merged, self.flow
        if not merged.version or (link.unmerged and link.unmerged != merged.inputs.get(flow.link)):
            return None  # writing before another node has merged this system's edit would undo the edit
        if not merged.exists:
            values: Snapshot = {EXISTS: False} if link.exists and (flow.deletes or merged.erased) else {}
        elif link.exists:
            sent = self.mapper.select(merged.values)
            values = {
                name: value for name, value in sent.items() if not merged.held(name) and not link.has(name, value)
            }
        else:
            creates = flow.creates and (flow.deletes or not link.known)
            values = {**self.mapper.select(merged.values), EXISTS: True} if creates else {}
        if link.refused and not force and (EXISTS not in values or values == link.refused):
            values = {name: value for name, value in values.items() if link.refused.get(name, UNKNOWN) != value}
        if not values:
            return None
        times = {name: merged.winners.get(name, ["", NEVER])[1] for name in values}
        known = {name: value for name in values if name and (value := link.known.get(name, UNKNOWN)) is not UNKNOWN}
        return Intent(state.unique_id(), values, times, known, link.version)

    def _newly_in_doubt(self, link: Link, intent: Intent, doubts: Snapshot) -> bool:
        """Whether a snapshot that came after the earlier plan disputes a field, which must be read before a write.

        Stock is left out: a product that sells all the time would never be written.
        """
        if intent is link.intent or link.history is None:
            return False
        return any(
            name in intent.values and name not in self.mapper.fields.ledgers and values != doubts.get(name)
            for name, values in link.history.alternatives().items()
        )

    def _unexplained(self, link: Link, intent: Intent) -> bool:
        """Whether the system's stock level is not the one that the hub gave it, as after a sale there."""
        return any(
            name in intent.known and link.written.get(name, [None, None])[1] != intent.known[name]
            for name in self.mapper.fields.ledgers
        )

    def _item(self, record: Record, link: Link, intent: Intent) -> Item | None:
        changed = _fields(intent.values)
        values = self.mapper.select(record.merged.values) | changed
        item = self._write(record.key, record.merged, values, changed, intent.values.get(EXISTS) is False)
        if item is not None:
            item.intent, item.write.id = intent, intent.id
            item.write.ref = None if intent.values.get(EXISTS) and not link.exists else link.ref
            item.write.known = {} if item.error else self.mapper.shape(intent.known)
        return item

    def sending(self, items: list[Item]) -> None:
        if self.route.rules.history:
            self.pipeline.state.node.sync()  # the intents

    def unanswered(self, items: list[Item]) -> None:
        with self.pipeline.work() as work:
            for item in items:
                record = work.record(self.flow.entity, item.write.key)
                link = work.link(record, self.route.links)
                if link.intent is not None and not link.intent.failed:
                    self._changed_link(record, link.unanswered(self.route.rules))

    def settle(self, items: list[Item], results: list[Result], attempts: Counter[str]) -> None:
        now = time.time()
        with self.pipeline.work() as work:
            for item, result in zip(items, results, strict=True):
                record = work.record(self.flow.entity, item.write.key)
                link, event = work.link(record, self.route.links), result.event
                if result.status != "retry":
                    link.refused = self._refused(record, link, item, result)
                if result.status != "ok" or not link.refused:
                    self._note(work, item, result, attempts)
                if result.status == "retry" or item.intent is None:
                    self._changed_link(record, link.unanswered(self.route.rules))
                    continue
                after = self._snapshot(record, event)
                version = None if event is None else event.time if event.version is None else event.version
                when = now if event is None or event.time is None else min(event.time, now)
                intent, applied = link.intent or item.intent, result.status == "ok"
                self._changed_link(
                    record, link.answered(self.route.rules, intent, after, version, when, applied=applied)
                )
                if event is not None and event.ref is not None:
                    link.ref = event.ref
                    note_aliases(work, self.route, record.key, event)
                if record.merged.erased:
                    record.links[self.route.links] = link.erased()

    def _refused(self, record: Record, link: Link, item: Item, result: Result) -> Snapshot:
        """The values that are not sent again.  They must not hold up the record's other fields, such as stock."""
        sent, wanted = item.intent.values if item.intent else {}, record.merged.values
        refused = {
            name: value for name, value in link.refused.items() if name not in sent and wanted.get(name) == value
        }
        if result.status != "rejected":
            return refused
        suspects = {name: value for name, value in sent.items() if name not in self.mapper.fields.ledgers}
        return sent if EXISTS in sent else refused | (suspects or sent)

    def _snapshot(self, record: Record, event: Event | None) -> Snapshot | None:
        if event is None or event.deleted:
            return None if event is None else {EXISTS: False}
        try:
            values = self.route.reading.read(event.data)
        except Invalid:
            return None  # its webhook or the next poll is quarantined, with the reason
        return None if values is None else {**self.mapper.fields.seal(record.key, values), EXISTS: True}

    def _changed_link(self, record: Record, edited: list[str]) -> None:
        record.dirty[self.route.links] = self.route.rules
        if edited:
            record.touch(edited)


def _fields(values: Snapshot) -> Snapshot:
    return {name: value for name, value in values.items() if name != EXISTS}


def _texts(fields: Any, values: Snapshot) -> list[str]:
    """The texts within the personal fields, longest first."""
    try:
        pending, found = list(fields.unseal({n: v for n, v in values.items() if n in fields.personal}).values()), []
    except ValueError:
        return []
    while pending:
        value = pending.pop()
        if isinstance(value, dict | list):
            pending += value.values() if isinstance(value, dict) else value
        elif value is not None and len(str(value)) > 1:
            found.append(str(value))
    return sorted(found, key=len, reverse=True)
