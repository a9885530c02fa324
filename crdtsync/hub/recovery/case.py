"""Puts a record's links into the terms of `rule.py`, and asks that for the row which each answer gives."""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property
from typing import Any

from crdtsync.hub.config.checks import copies_json_null
from crdtsync.hub.config.ids import match_fields
from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.equality import equal, equal_fields
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.records.generated_keys import has_generated_key
from crdtsync.hub.records.members import Members
from crdtsync.hub.records.merged import TakenEdit
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.unmerged import new_edits
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery import held_rows, rule
from crdtsync.hub.recovery.earlier_values import EarlierValues
from crdtsync.hub.recovery.held_rows import Row, open_finding
from crdtsync.hub.recovery.open_gaps import compared_gap
from crdtsync.hub.recovery.proofs import key_fields
from crdtsync.hub.recovery.rule import Change, Side
from crdtsync.hub.rules.storage_classes import has_other_class
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.edits import cascades
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import (
    EXISTS,
    INITIAL,
    NEVER,
    Edit,
    Snapshot,
    counts,
    fields_of,
    moved,
)
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.logs.verifications import load_report

_decode_taken = codec.decoder(dict[str, dict[str, TakenEdit]])  # by link and field, a record's edits when it was held


class Case:
    """Reads one record in one unit of work, and changes nothing in it."""

    def __init__(self, pipeline: Pipeline, work: Work, record: Record) -> None:
        self._work, self._record, self._merger = work, record, pipeline.mergers[record.entity]
        routes = [pipeline.routes[flow.name] for flow in pipeline.config.flows_about(record.entity)]
        routes = [route for route in routes if not (route.flow.dry_run or route.flow.movements)]
        self.readers = [route for route in routes if route.flow.inbound]
        self._writers = {route.flow.link: route for route in routes if route.flow.outbound and route.two_way}
        self.editors = self._merger.editors(work, record)
        self.links = {route.flow.link: record.links[route.link_prefix] for route in self.readers}
        self._flows = {route.flow.link: route.flow for route in self.readers}
        self.found = {
            name: found for name, link in self.links.items() if (found := open_finding(record.merged, name, link))
        }
        self._knows_bases = bool(self.found) and all(found.knows_base for found in self.found.values())
        self.counters = pipeline.layouts[record.entity].counters
        id = held_rows.id_of(record.entity, record.key)
        self.conflict: Row | None = work.get(held_rows.ROWS + id) if record.merged.is_held else None
        self.undone: dict[str, list[str]] = self.conflict["undone"] if self.conflict else {}  # by system
        is_back_in_filter = record.merged.withdrawn and all(EXISTS in each.base for each in self.found.values())
        is_present = record.merged.exists and not (is_back_in_filter and self._knows_bases and len(self.readers) == 1)
        self.row = self._without_levels(record.merged.values) | {EXISTS: True} if is_present else rule.ABSENT
        self._has_json_null = copies_json_null(pipeline.config, routes[0].flow)
        self.is_keyless = any(route.flow.is_keyless for route in self.readers)
        self._forms: dict[str, list[Any]] = {name: [value] for name, value in record.merged.values.items()}

    def only_outcome(self) -> Snapshot | None:
        """Return the row that every answer gives, if all sides have it by now.  The question is then moot."""
        if self.is_keyless or not self.found:
            return None
        row, *others = (self.with_relatives(choice, self.outcome(choice)) for choice in self.choices)
        is_everywhere = all(equal(value, row.get(name)) for side in self.sides() for name, value in side.row.items())
        return row if is_everywhere and all(equal_fields(each, row) for each in others) else None

    def values_shared_by(self, system: str) -> Snapshot:
        """Return the proven values of a held row, if this system and at least one other have the row."""
        present = [side for side in self.sides() if side.row[EXISTS]]
        is_shared = len(present) > 1 and any(side.system == system for side in present)
        return rule.proven_values(self.row, present, self.counters) if is_shared else {}

    @property
    def choices(self) -> list[str]:
        return [*dict.fromkeys(route.flow.system for route in self.readers), rule.HUB, rule.MERGE]

    def note_undone(self, earlier: EarlierValues) -> None:
        if self.conflict is None or self.conflict["findings"] != self.finding_ids:
            links = {route.flow.system: route.flow.link for route in self.readers if route.flow.link in self.found}
            self.undone = {
                side.system: self._undone_in(side, link, earlier) if side.knows_base else self._outdated_in(side, link)
                for side in self._as_held[0]
                if (link := links.get(side.system))
            }

    def _outdated_in(self, side: Side, link: str) -> list[str]:
        """A row of a record that was deleted after the hub's backup is probably a copy that the hub has forgotten."""
        gap, merged = compared_gap(self._work.state, self._flows[link].name), self._record.merged
        is_deleted_since = gap is not None and not merged.exists and 0 < gap.state_time < merged.deleted_at
        return [EXISTS] if is_deleted_since and side.row[EXISTS] else []

    def _undone_in(self, side: Side, link: str, earlier: EarlierValues) -> list[str]:
        """Return all differences of a restored row but the values that its record is known never to have had.

        A total says nothing about the sales in it.  A row that has gone or come back is the restore's too, unless it
        has such a value and a generated key.  The restore has set the sequence back, so that row is probably a new one.
        """
        merged = self._record.merged

        def is_new(name: str) -> bool:
            if name in self.counters or (values := earlier.of(self._record.key, name)) is None:
                return False
            values = [self._form(self._flows[link], name, each) for each in values]
            is_unchanged = merged.exists and merged.time_of(name) <= max(merged.time_of(EXISTS), INITIAL)
            return (bool(values) or is_unchanged) and not any(equal(side.row[name], each) for each in values)

        if EXISTS in side.base:
            has_new_value = earlier.are_complete(self._record.key) and any(map(is_new, fields_of(side.row)))
            is_other_row = has_new_value and has_generated_key(self._work.state, self._flows[link])
            return sorted(side.base) if merged.version and not is_other_row else []
        changed = sorted(side.base.keys() & side.row.keys())
        return changed if self._may_be_other_row(side, link) else [name for name in changed if not is_new(name)]

    def _may_be_other_row(self, side: Side, link: str) -> bool:
        """A restore sets a sequence back, so a new row can have a lost one's id.  Only a local id tells them apart."""
        route = next(each for each in self.readers if each.flow.link == link)
        if route.flow.has_local_ids or not has_generated_key(self._work.state, route.flow):
            return False
        match = match_fields(route.mapper.fields.entity)
        is_matched = bool(match) and all(name in side.row and name not in side.base for name in match)
        return not is_matched and self._record.merged.time_of(EXISTS) > INITIAL

    @property
    def finding_ids(self) -> dict[str, str]:
        return {name: found.id for name, found in self.found.items()}

    def _without_levels(self, row: Snapshot) -> Snapshot:
        """A stock level is no part of any verdict; see `observer.py`."""
        return {name: value for name, value in row.items() if name not in self._merger.fields.ledgers}

    def sides(self, amounts: dict[str, Snapshot] | None = None) -> list[Side]:
        """`amounts` are by link.  They are left out of the counters, since the logs have shown them."""
        changed = {name for found in self.found.values() for name in found.base}
        sides = (self._side(route, changed, (amounts or {}).get(route.flow.link, {})) for route in self.readers)
        return [side for side in sides if side is not None]

    def _side(self, route: Route, changed: set[str], amounts: Snapshot) -> Side | None:
        """Return None if the system has no say, because it lacks a row that it need not have."""
        link, writer, merged = self.links[route.flow.link], self._writers.get(route.flow.link), self._record.merged
        found = self.found.get(route.flow.link)
        base, policies = self._without_levels(found.base) if found else {}, route.rules.policies
        base = self._own_cascades(route.flow.link) | base
        has_subset = writer is not None and self._may_withhold(writer)
        if not link.exists:
            is_deletion = (base.get(EXISTS) or self._may_have_had(route)) and counts(policies.get(EXISTS), False)
            is_due = writer and writer.flow.creates and (writer.flow.deletes or not link.known)
            if not (is_deletion or (is_due and not (has_subset and merged.exists and found is None))):
                return None
        row: Snapshot = {EXISTS: link.exists}
        for name, value in self._without_levels(fields_of(link.known | link.pending)).items() if link.exists else ():
            if name not in base and name not in self.counters and _is_stray(link, name):
                continue
            is_written = writer is not None and writer.mapper.sends(name) and not merged.open_conflict(name)
            if (is_written or name in changed or EXISTS in base) and counts(policies.get(name), value):
                row[name] = self._form(route.flow, name, moved(value, amounts[name], 0) if name in amounts else value)
        base = {name: value if name == EXISTS else self._form(route.flow, name, value) for name, value in base.items()}
        is_outside = has_subset and not (self.conflict and route.flow.system in self.conflict["within"])
        has_left = bool(merged.version) and not merged.exists  # the row may be from before its deletion or its new key
        has_gone_back = has_left or bool(found and found.has_gone_back)
        is_followed = found is None and (self._knows_bases or not (route.exact and route.two_way))
        return Side(route.flow.system, row, base, has_gone_back, is_outside, self._knows_bases, is_followed)

    def _may_have_had(self, route: Route) -> bool:
        """Return whether a source may have both entered and deleted a row while a hub that has lost its state ran."""
        is_listed = load_report(self._work.state, route.flow.name, route.fingerprint) is not None
        return is_listed and not (route.two_way or self._knows_bases or self._record.merged.version)

    def _may_withhold(self, writer: Route) -> bool:
        flow = writer.flow
        if members := Members.of(self._work.state, flow):
            return members.is_divided(flow.entity)
        return flow.restriction is not None

    def _form(self, flow: Flow, name: str, value: Any) -> Any:
        """Return one form for equal values.  A database may have a time as text, or have rounded what it was given."""
        written, forms = self.links[flow.link].written.get(name), self._forms.setdefault(name, [])
        if written is not None and written.time > NEVER and name not in self.counters and equal(written.stored, value):
            value = written.value
        for form in forms:
            if self._has_json_null and (form is None) != (value is None):
                continue
            if has_other_class(self._work, flow, name, value, form):
                continue
            in_clear = (self._merger.fields.unseal({name: each})[name] for each in (value, form))
            with suppress(ValueError):  # the pieces of an earlier large value may be gone
                if equal(form, value) or same(*in_clear):
                    return form
        forms.append(value)
        return value

    @cached_property
    def _taken(self) -> dict[str, dict[str, TakenEdit]]:
        return _decode_taken(self.conflict["taken"]) if self.conflict else {}

    @cached_property
    def new_edits(self) -> dict[str, dict[str, Edit]]:
        """Return by link the edits that the hub has read since the record was held."""
        editors = self.editors if self.conflict else ()
        return {each.link: new_edits(Link(edits=dict(each.edits)), self._taken.get(each.link, {})) for each in editors}

    def _own_cascades(self, name: str) -> Snapshot:
        """Return the former values of a restored row's references that have followed a parent since it was held.

        That parent may not be the record's, so the new values are only that side's.
        """
        found, link = self.found.get(name), self.links.get(name)
        if link is None or found is None or not self._knows_bases:
            return {}
        references = {field for field, _ in cascades.references(self._work, self._flows[name])}
        edits = self.new_edits.get(name, {}) if references & found.base.keys() else {}
        marks = ((field, link.marks.get(field)) for field in references & edits.keys())
        followed = (field for field, mark in marks if mark and (mark.followed or mark.basis is Basis.ECHOED))
        return {field: edits[field].old for field in followed}

    @cached_property
    def _shared_edits(self) -> dict[str, dict[str, Edit]]:
        """Return those of the new edits that may count whichever side is chosen."""
        return {
            link: {name: edit for name, edit in edits.items() if name not in self._own_cascades(link)}
            for link, edits in self.new_edits.items()
        }

    def _later_changes(self) -> list[tuple[str, Change]]:
        """Return with its link each change that the logs have shown since the record was held, the earliest first.

        A late site's earlier edit is only that side's value, or no answer could overrule it.  An amount always counts.
        Without a key, a changed row looks like a new one and may have old values.  So a restored hub sets none apart.
        """
        if self.conflict is None or (self.is_keyless and not self._knows_bases):
            return []
        found = []
        for editor, edits in self._shared_edits.items():
            earlier, link = self._taken.get(editor, {}), self.links.get(editor)
            values = {name: edit.value for name, edit in edits.items()} if link is None else link.known
            is_late = {name: self._is_late(editor, name, edit, self.conflict["time"]) for name, edit in edits.items()}
            if EXISTS in edits and not is_late[EXISTS]:
                found.append((edits[EXISTS].time, editor, Change(dict(values), {})))
            for name, edit in () if EXISTS in edits else edits.items():
                if name in self.counters:
                    change = Change({}, {name: moved(0, earlier[name].share if name in earlier else None, edit.share)})
                else:
                    change = Change({} if is_late[name] else {name: values.get(name, edit.value)}, {})
                found.append((edit.time, editor, change))
        found.sort(key=lambda each: each[:2])
        return [(link, Change(self._without_levels(values), amounts)) for _, link, (values, amounts) in found]

    def _is_late(self, editor: str, name: str, edit: Edit, held_at: float) -> bool:
        """A system that is only read is no side, so every answer would lose the edits that its log brings late."""
        is_only_read = editor in self.links and editor not in self._writers
        return edit.time < held_at // 1 and not (is_only_read and edit.time > self._record.merged.time_of(name))

    @cached_property
    def _as_held(self) -> tuple[list[Side], list[Change]]:
        """Return the sides, whose counters are as they were held, and the changes since."""
        later, amounts = self._later_changes(), dict[str, Snapshot]()
        for link, change in later:
            amounts.setdefault(link, {}).update(change.amounts)
        return self.sides(amounts), [change for _, change in later]

    @cached_property
    def _with_late_edits(self) -> Snapshot:
        """Return the record with the earlier edits that a late site has brought, if the hub has missed no others."""
        if not (self.conflict and self._knows_bases and self.row[EXISTS]):
            return self.row
        edits = [
            (edit.time, name, edit.value)
            for editor, some in self._shared_edits.items()
            for name, edit in some.items()
            if name not in self.counters and edit.time > self._record.merged.time_of(name)
            if self._is_late(editor, name, edit, self.conflict["time"])
        ]
        edits.sort(key=lambda each: each[0])
        return rule.changed(self.row, [Change(self._without_levels({name: value}), {}) for _, name, value in edits])

    def outcome(self, choice: str) -> Snapshot:
        sides, later = self._as_held
        sides = [side._replace(undone=self.undone.get(side.system, ())) for side in sides]
        return rule.answer(choice, self._with_late_edits, sides, self.counters, later)

    def with_relatives(self, choice: str, row: Snapshot) -> Snapshot:
        if not (row[EXISTS] and self.conflict and choice in self.conflict["related"]):
            return row
        values, amounts = self.conflict["related"][choice]
        fields, key = self._merger.fields, self._record.key
        values = values | {name: fields.stored_form(key, name, each) for name, each in fields_of(values).items()}
        return rule.changed(row, [Change(values, amounts)])

    def likeness(self) -> Row:
        """Return what `relatives.py` needs to join this row with another, if a side has lost it or newly has it."""
        (sides, later), route = self._as_held, self.readers[0]
        left_out = {EXISTS, *key_fields(route), *self.counters, *self._merger.fields.personal}

        def digests(system: str, *rows: Snapshot) -> set[str]:
            kept = ({name: row[name] for name in row.keys() - left_out if row[name] is not None} for row in rows)
            return {state.digest(system, sorted(each.items())) for each in kept if each and not self.is_keyless}

        present = [side for side in sides if side.row[EXISTS]]
        lost = [side for side in sides if side.had(EXISTS) and side not in present and not side.is_outside]
        missing = {each for side in lost for each in digests(side.system, side.base, *(one.row for one in present))}
        new = {each for side in present if not side.had(EXISTS) for each in digests(side.system, side.row)}
        kept = rule.answer(rule.MERGE, self.row, present, self.counters, later) if missing else {}
        changed = {name: each for name, each in fields_of(kept).items() if not equal(each, self.row.get(name))}
        amounts = {name: moved(0, self.row.get(name), changed.pop(name)) for name in self.counters & changed.keys()}
        return {"missing_like": sorted(missing), "new_like": sorted(new), "changes": [changed, amounts]}


def _is_stray(link: Link, name: str) -> bool:
    """Return whether a row has got a value that was meant for the row which had its key just before."""
    written, edit = link.written.get(name), link.edits.get(name)
    if written is None or name in link.pending:
        return False
    return not (equal(link.known[name], written.stored) or (edit is not None and equal(link.known[name], edit.value)))
