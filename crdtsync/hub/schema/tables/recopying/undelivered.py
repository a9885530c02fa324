"""Takes the edits that a copy's source has not got out of the copy's baseline, so that the switch repeats them."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from crdtsync.hub.config.branches import branch_systems
from crdtsync.hub.config.renames import naming_of
from crdtsync.hub.connector import Write
from crdtsync.hub.connectors.sql.dialect import KEYS_AT_ONCE
from crdtsync.hub.connectors.sql.refusals import Refused, Results, narrow_down
from crdtsync.hub.connectors.sql.switching import Switch
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.json_null import as_none
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.rivals import last_rows
from crdtsync.hub.records.unmerged import new_edits
from crdtsync.hub.records.work import Work
from crdtsync.hub.schema.tables.copies import Copies
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.schema.tables.recopying.progress import Recopy
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.inbound.remapping import linked_keys
from crdtsync.hub.store.links.edit import EXISTS, moved
from crdtsync.hub.store.links.link import Link


def _lacks_answer(merged: Merged, model: Link) -> bool:
    """Return whether a conflict is open, or the source has yet to get a person's answer."""
    if any(map(merged.open_conflict, merged.conflicts)):
        return True
    values = merged.values | {EXISTS: merged.exists}
    chosen = {name for name, decision in merged.decisions.items() if decision.edit.value == values.get(name)}
    if EXISTS in chosen and model.exists != merged.exists:
        return True
    return not all(model.has(name, values.get(name)) for name in chosen - {EXISTS})


class Undelivered:
    def __init__(self, copies: Copies, likeness: Likeness, switch: Switch, recopy: Recopy) -> None:
        self._copies, self._flow, self._switch, self._baseline = copies, likeness.flow, switch, recopy.baseline
        self._began = recopy.case.noticed
        routes = copies.pipeline.routes
        self._route, self._model_route = routes[likeness.flow.name], routes[likeness.model_flow.name]
        self._counters = {name for name, field in likeness.flow.fields.items() if field.merge == "sum"}
        self._has_rivals = sum(each.inbound for each in copies.pipeline.config.flows_about(likeness.flow.entity)) > 2
        naming = naming_of(likeness.model_flow, copies.pipeline.config.namings)
        self._converted = set(naming.altered if naming else ())
        self._doubtful: set[str] = set()

    def revert(self) -> int:
        """Return the number of records with an edit that cannot be repeated."""
        store, entity = self._copies.pipeline.state, self._flow.entity
        of_office, of_branches = self._rows_merged_apart()
        for keys in chunks(linked_keys(store, self._route), KEYS_AT_ONCE):
            work, writes = Work(store, self._copies.pipeline.layouts), []
            records = work.entity(entity)
            records.load(keys)
            for key in keys:  # only the office's row tells which edits the source has got
                if key in of_office and key in of_branches and records.row(key) == of_branches[key]:
                    records.rows[key] = of_office[key]
            for record in (each for each in work.records(entity, keys) if not each.merged.erased):
                own, model = (work.link(record, route.link_prefix) for route in (self._route, self._model_route))
                starts = self._merge_own_edits(work, record, own, model)
                try:
                    if write := self._reversal(record.key, record.merged, own, model, starts):
                        writes.append(self._with_local_ids(write))
                except Invalid:
                    self._doubtful.add(record.key)
            self._write(writes)
        return len(self._doubtful)

    def _rows_merged_apart(self) -> tuple[dict[str, bytes | None], dict[str, bytes | None]]:
        """Return the last rows of the office and of the branches.  No node joins them once the entity has ended."""
        pipeline, entity = self._copies.pipeline, self._flow.entity
        branches, copies = branch_systems(pipeline.config), pipeline.committer.copies
        if self._flow.system not in branches:
            return {}, {}
        office = next(iter(pipeline.config.systems.values())).nodes
        return last_rows(copies, entity, office), last_rows(copies, entity, sorted(set(branches.values())))

    def _merge_own_edits(self, work: Work, record: Record, own: Link, model: Link) -> dict[str, Any]:
        """Merge them in memory, since no node does once the successor has begun elsewhere.

        Return the copy's counters without those edits, where they are all that the source lacks.
        """
        merged, pipeline = record.merged, self._copies.pipeline
        records, taken = work.entity(record.entity), merged.taken
        is_branch = self._route.link_prefix in records.layout.branches
        edits = new_edits(own, taken.get(self._flow.link, {})) if is_branch and taken is not None else {}
        if not edits and own.unmerged in ("", merged.inputs.get(self._flow.link)):
            return {}
        if edits:  # a branch that has merged has written them to the map, where they would pass for a service's
            rest = {} if EXISTS in edits else records.map_of(record.key)
            rest = {name: value for name, value in rest.items() if name not in edits}
            records.assumed_maps[record.key] = as_none(merged.values) | rest
        before = {name: merged.values.get(name) for name in self._counters if model.has(name, merged.values.get(name))}
        record.touch(None)
        with pipeline.lock:
            pipeline.mergers[record.entity].merge(work, record)
        counts = {name: (own.known.get(name), merged.values.get(name), value) for name, value in before.items()}
        return {name: moved(*each) for name, each in counts.items() if None not in each}

    def _reversal(self, key: str, merged: Merged, own: Link, model: Link, starts: dict[str, Any]) -> Write | None:
        """Return the write that gives the row what its source has had, where this copy has changed that."""
        flow, mapper = self._flow, self._route.mapper
        # A deletion that came after the migration has found no row without a key, so only its echo counts, or a
        # verification that has missed the row.
        existed = model.exists or (flow.is_keyless and bool(model.known.get(EXISTS)) and not model.is_absent)
        names = (name for name in merged.values if not self._is_delivered(name, merged, model))
        authors = {name: merged.winners[name].system for name in names if name in merged.winners}
        edited = {name for name, system in authors.items() if system == flow.system}
        lacking = {
            name
            for name in self._counters
            if existed and merged.exists and not model.has(name, merged.values.get(name))
        }
        # A counter that lacks changes of other systems would take those back.
        behind = {name for name in self._counters if merged.exists and not own.has(name, merged.values.get(name))}
        if self._has_rivals:  # what the source lacks may be another copy's change, which that one repeats
            behind |= lacking
        behind -= starts.keys()
        is_unmerged = own.unmerged not in ("", merged.inputs.get(flow.link))
        if is_unmerged or _lacks_answer(merged, model) or behind & lacking or STORE in authors.values():
            self._doubtful.add(key)
        # The baseline may have an edit that the application has undone since, so that the record no longer shows it.
        is_recent = own.synced >= self._began
        undone = self._counters & own.edits.keys() if is_recent else set()
        if merged.exists != existed:
            if own.exists != merged.exists or EXISTS not in own.edits:
                return None
        elif not existed:
            if own.exists or not is_recent:
                return None
        elif not (edited := (edited | lacking | undone) - behind):
            return None
        if not existed:
            return Write(key, mapper.key_data(key), {}, {}, deleted=True)
        values = {name: model.present(name) for name in (*model.known, *model.pending) if name != EXISTS} | starts
        changed = {name: values.get(name) for name in edited}
        return Write(key, mapper.key_data(key), self._shaped(values), self._shaped(changed))

    def _is_delivered(self, name: str, merged: Merged, model: Link) -> bool:
        """Return whether the source has got the record's value of a field.

        When the source converts a column, its links get the new form, but a branch's edits keep the old one until the
        branch follows.  The time of the hub's last write then tells which edit the source has.
        """
        if model.has(name, merged.values[name]):
            return True
        written = model.written.get(name) if name in self._converted else None
        return written is not None and written.time == merged.time_of(name) and model.has(name, written.value)

    def _shaped(self, values: dict[str, Any]) -> dict[str, Any]:
        return self._route.mapper.shape(self._route.mapper.select(values))

    def _with_local_ids(self, write: Write) -> Write:
        from crdtsync.hub.rules.ids.translator import Translator  # only a hub with local ids loads it at its start

        connector = self._copies.worker.connector
        if not isinstance(connector, Translator):
            return write
        if (row := connector.with_local_ids(self._flow, write.changed | write.data | write.key_data)) is None:
            raise Invalid("The row refers to one that this database has never had.")
        key, data, changed = (
            {name: row[name] for name in part} for part in (write.key_data, write.data, write.changed)
        )
        return replace(write, key_data=key, data=data, changed=changed)

    def _write(self, writes: list[Write]) -> None:
        def attempt(batch: list[int]) -> Results:
            try:
                self._switch.write_baseline(self._flow, self._baseline, [writes[index] for index in batch])
            except Refused as error:
                raise Refused(error.result) from None  # its places are those in the batch
            return {}

        self._doubtful.update(writes[index].key for index in narrow_down(list(range(len(writes))), attempt))
