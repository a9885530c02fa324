"""Turns an event into snapshots of records, and gives them to the records' links."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Any

from crdtsync.hub.commit import queues
from crdtsync.hub.commit.work import Arrival, Record, Work
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.edits import aliases, mirror
from crdtsync.hub.edits.edit import EXISTS, NEVER
from crdtsync.hub.edits.link import UNKNOWN, Link
from crdtsync.hub.edits.snapshots import Snapshot
from crdtsync.hub.expressions import MISSING
from crdtsync.hub.mapping.validation import Invalid, Validator
from crdtsync.hub.pii import masked
from crdtsync.hub.runtime.pipeline import Pipeline

log = logging.getLogger("crdtsync.hub")

PREFETCH_MIN = 2


class RecordReader:
    """Reads the records of one flow."""

    def __init__(self, route: Route, validator: Validator, pipeline: Pipeline) -> None:
        self._route, self._flow, self._mapper, self._validator = route, route.flow, route.mapper, validator
        self._fields = route.mapper.fields
        self._pipeline = pipeline
        mirrors = not validator.needed and mirror.applies(route, pipeline.links[route.flow.entity])
        self._mirror = mirror.Mirror(route) if mirrors else None
        self._sums = [name for name, policy in route.rules.policies.items() if policy == "sum" and route.two_way]

    def prefetch(self, work: Work, events: list[Event]) -> None:
        if self._mirror and self._pipeline.merging and len(events) > PREFETCH_MIN:
            with suppress(Invalid):  # `apply` reports it
                self._mirror.prefetch(work, [key for event in events if (key := self._mapper.key(event.data))])

    def apply(self, work: Work, event: Event, arrival: Arrival) -> tuple[str, list[str]]:
        """(outcome, the names of the records concerned).  Raises Invalid, and has then changed no link."""
        flow, mapper, gone = self._flow, self._mapper, event.deleted or event.erase
        if flow.where and not gone and mapper.sent_key(event.data) and not mapper.matches(event.data):
            return "filtered", []
        keys, replaced = self._keys(work, event)
        values: dict[str, Any] | None = MISSING
        if self._mirror and self._pipeline.merging and not (gone or replaced) and len(keys) == 1:
            if (values := mapper.read(event.data)) is None:
                return "filtered", []
            changed = self._mirror.apply(work, keys[0], self._fields.seal(keys[0], values), event.ref, arrival)
            if changed is not None:
                return "applied" if changed else "unchanged", [f"{flow.entity}:{keys[0]}"]
        records = [record for key in keys if not (record := work.record(flow.entity, key)).merged.erased]
        if event.erase and not flow.dry_run:
            for record in records:
                request = {"erase": record.key, "entity": flow.entity}
                queues.put(work.state, queues.MERGE, request | {"trace": arrival.trace} if arrival.trace else request)
            return "applied", [record.name for record in records]
        if gone and (flow.where or flow.transform) and not (arrival.filling or self._route.rules.history):
            records = [record for record in records if not self._always_skipped(work, record, arrival)]
        if not records:
            return "ignored", []
        values = {} if gone else mapper.read(event.data) if values is MISSING else values
        if values is None:
            return "filtered", []
        snapshots = [{**self._fields.seal(record.key, values), EXISTS: not gone} for record in records]
        if self._validator.needed and not gone:
            for record, snapshot in zip(records, snapshots, strict=True):
                self._validate(work, record, values, snapshot, event.own)
        for old in replaced:
            records.append(work.record(flow.entity, old))
            snapshots.append({EXISTS: False})
        outcome = "unchanged"
        for record, snapshot in zip(records, snapshots, strict=True):
            if self._observe(work, record, snapshot, event, arrival):
                outcome = "dry_run" if flow.dry_run else "applied"
        return outcome, [record.name for record in records]

    def _always_skipped(self, work: Work, record: Record, arrival: Arrival) -> bool:
        """Deleting a row that the flow never took is no edit.  It is noted, so that a late event cannot undo it."""
        link = work.link(record, self._route.links)
        if link.known:
            return False
        link.observe(self._route.rules, {EXISTS: False}, arrival.version, arrival.time, own=True)
        record.dirty[self._route.links] = self._route.rules
        return True

    def _keys(self, work: Work, event: Event) -> tuple[list[str], list[str]]:
        """(the keys that an event is about, the keys that its record had before)."""
        key, route, mapper = self._mapper.key(event.data), self._route, self._mapper
        if key is None:
            if not event.aliases or (mapper.sent_key(event.data) and not (event.deleted or event.erase)):
                raise Invalid(f"The event has no key: `{route.flow.key}` is missing or empty.")
            return aliases.keys_under(work, route, event), []
        replaced = []
        if event.aliases:
            aliases.note_aliases(work, route, key, event)
            replaced = [other for other in aliases.keys_under(work, route, event) if other != key]
        if event.previous and (old := mapper.key(event.previous)) and old != key:
            replaced.append(old)
        return [key], replaced

    def _validate(self, work: Work, record: Record, values: dict[str, Any], snapshot: Snapshot, own: bool) -> None:
        link = work.link(record, self._route.links)
        differing = [name for name in values if link.known.get(name, UNKNOWN) != snapshot[name]]
        if own and all(name in link.written for name in differing):
            return
        try:
            present = self._fields.unseal({**link.known, **record.merged.values})
        except ValueError as error:
            raise Invalid(str(error)) from None
        present.pop(EXISTS, None)
        try:
            self._validator.check(present | values, values, lambda name: self._exists(work, name))
        except Invalid:
            # The echo of the hub's next write will show these values, and must not pass them off as its own.
            for name in () if own or self._route.rules.history else set(differing) - self._fields.ledgers:
                if link.written.pop(name, None):
                    record.dirty[self._route.links] = self._route.rules
            raise

    def _exists(self, work: Work, name: str) -> bool:
        """For references: whether a record is stored, or was created earlier in this page."""
        entity, _, key = name.partition(":")
        if (entity, key) in work.mirrored:
            return True
        record = work.records.get((entity, key))
        if record is not None and any(record.links[prefix].exists for prefix in record.dirty):
            return True
        return len(name.encode()) <= 255 and "\0" not in name and name in work.state.bucket

    def _observe(self, work: Work, record: Record, snapshot: Snapshot, event: Event, arrival: Arrival) -> bool:
        """Returns whether the snapshot has edits."""
        route, rules = self._route, self._route.rules
        link = self._link(work, record, snapshot, event)
        # Until the backfill is through, a field that is new to a link may be an old value of the system.
        baseline = arrival.baseline or (arrival.filling and (link.exists or record.merged.deleted_at > NEVER))
        for name in self._sums:
            if name not in link.known and snapshot.get(name, UNKNOWN) == record.merged.values.get(name) and baseline:
                link.assume(name, snapshot[name])  # it shows the total, and does not add to it
        echo = None
        if event.own and link.written:
            # Only what the hub has written is its own.  The system may have computed more, as with a trigger.
            # But an update that met a deleted row has inserted all of it, with values from before the deletion.
            names = snapshot if link.deleted_since_creation else {*link.written, EXISTS}
            ours = {name: value for name, value in snapshot.items() if name in names}
            echo = link.observe(rules, ours, arrival.version, arrival.time, own=True)
        edited = link.observe(rules, snapshot, arrival.version, arrival.time, current=event.current, baseline=baseline)
        if edited is None and echo is None:
            return False
        record.dirty[route.links], link.synced = rules, arrival.received
        if event.ref is not None and arrival.version >= link.version:
            link.ref = event.ref
        if self._flow.dry_run:
            if edited:
                shown = masked({name: snapshot.get(name) for name in edited if name}) if snapshot[EXISTS] else "deleted"
                log.info("%s (dry run) would set %s: %s", self._flow.name, record.name, shown)
        elif edited:
            record.touch(edited)
            link.correlation = arrival.correlation
            record.caused_by(arrival)
        elif not self._fields.ledgers <= record.merged.values.keys():
            record.touch(())  # the snapshot may have a ledger's opening level
        return bool(edited)

    def _link(self, work: Work, record: Record, snapshot: Snapshot, event: Event) -> Link:
        """A record that is deleted and inserted again within a page, as by a reload, is only updated."""
        prefix, rules = self._route.links, self._route.rules
        link = work.link(record, prefix)
        if not snapshot[EXISTS] and link.exists and not (rules.history or event.own):
            work.before_deletion[prefix + record.key] = link.pack(rules)
        elif (
            snapshot[EXISTS]
            and work.before_deletion
            and (earlier := work.before_deletion.pop(prefix + record.key, b""))
            and not event.own  # the hub's upsert of a row that was just deleted must not undo the deletion
        ):
            deleted_at, link = link.version, Link.unpack(earlier)
            link.version, record.links[prefix] = deleted_at, link
        return link
