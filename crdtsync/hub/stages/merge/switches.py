"""Converts the edits of a field that has become a counter, or has stopped being one, while the flows go on.

- A record is converted as a unit of work loads it, before anything is read into it.  Its value stays the same, so
  converting it again does no harm.
- The compiled routines leave the entity alone until a pass has loaded all records; see `runtime/counters.py`.
- The edits of a branch suit both policies, so it goes on with either file.  An edit of the store makes up for them.
- A conversion rewrites all other links of a record, so it takes a node that merges and runs their systems.  Any other
  node whose file differs from the stored forms stores no edit of such a field.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.records.counter_forms import Forms, load_forms, store_forms, sums_of
from crdtsync.hub.records.merged import TakenEdit, Winner
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.settled import Settled
from crdtsync.hub.records.stored import is_settled
from crdtsync.hub.records.unmerged import as_taken
from crdtsync.hub.records.work import Layout, Work
from crdtsync.hub.spec import STORE
from crdtsync.hub.stages.merge.candidates import Editor, candidates_of
from crdtsync.hub.stages.merge.lost_updates import is_number
from crdtsync.hub.stages.merge.merger import Merger
from crdtsync.hub.store.links import corrections
from crdtsync.hub.store.links.counters import become_counter
from crdtsync.hub.store.links.edit import AS_IT_IS, INITIAL, Edit, just_after, moved, total
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State


class Switch:
    """It converts the records of one entity.  Use it under the pipeline's lock."""

    def __init__(self, store: State, merger: Merger) -> None:
        self._store, self._merger, self._entity = store, merger, merger.fields.entity
        self._sums = sums_of(self._entity)
        self._is_over = False  # only a hub that is alone can rely on that
        self.fields: set[str] = set()  # that are being switched, as of the last call of `conversion`

    def conversion(self, work: Work, layout: Layout) -> Callable[[Record], None] | None:
        """Return what a unit of work has to do with each record that it loads, if anything."""
        if self._is_over and layout.alone:
            return None
        forms = load_forms(self._store, self._entity)
        self.fields = forms.differences(self._entity)
        self._is_over = not self.fields
        if self._is_over:
            return None
        if not layout.converts:
            return lambda record: None
        if forms.mixed != self.fields:
            store_forms(self._store, self._entity, Forms(forms.sums, self.fields))
        return partial(self._convert, work, forms.sums)

    def check_converted(self, work: Work, record: Record, *, merges: bool) -> None:
        """Raise Unavailable if a record has edits that this node would misread."""
        layout = work.entity(record.entity).layout
        if not self.fields or layout.converts or (not merges and record.dirty.keys() <= layout.branches):
            return
        edited = {name for editor in self._merger.editors(work, record) for name in editor.edits}
        if names := self.fields & edited:
            raise Unavailable(
                f"The `merge` of {record.entity}.{min(names)} has changed, and its records wait until one node merges "
                "and runs all their systems. Give every node the same file, and all systems the same `nodes`."
            )

    def may_concern(self, row: bytes) -> bool:
        """Return False for a record's row in which each field has one edit with its value, as most rows do."""
        if not is_settled(row):
            return True
        settled = Settled.unpack(row)
        if any(link.created is not None or self.fields & link.differs.keys() for link in settled.links[1:]):
            return True
        return any(name in settled.winners or not is_number(settled.values.get(name, 0)) for name in self.fields)

    def finish(self) -> None:
        store_forms(self._store, self._entity, Forms(self._sums, set()))

    def _convert(self, work: Work, former_sums: set[str], record: Record) -> None:
        merged, editors = record.merged, self._merger.editors(work, record)
        layout = work.entity(record.entity).layout
        links = {prefix: link for prefix, link in layout.links.items() if prefix not in layout.branches}
        own = {link.name: record.links[prefix] for prefix, link in links.items()}
        taken = merged.taken
        if taken is None:
            taken = {layout.links[prefix].name: as_taken(record.links[prefix].edits) for prefix in layout.branches}
        before = {prefix: record.links[prefix].pack({}) for prefix in links}
        store_edits = dict(merged.store_edits)
        is_merged = all(record.links[key].unmerged in ("", merged.inputs.get(link.name)) for key, link in links.items())
        if not is_merged or self.fields & merged.decisions.keys():
            record.touch(None)
        for name in self.fields:
            value = merged.values.get(name)
            if not is_merged and (values := [one.value for one in candidates_of(merged, editors, name)]):
                value = total(values) if name in former_sums else values[-1]
            of_branches = [
                edits[name] for edits in taken.values() if name in edits and edits[name].time > merged.deleted_at
            ]
            self._rewrite(record, editors, own, name, value, of_branches)
        record.dirty |= {prefix: AS_IT_IS for prefix in links if record.links[prefix].pack({}) != before[prefix]}
        record.merged_changed |= merged.store_edits != store_edits

    def _rewrite(
        self,
        record: Record,
        editors: list[Editor],
        links: dict[str, Link],
        name: str,
        value: Any,
        of_branches: list[TakenEdit],
    ) -> None:
        """Give the latest edit the value.  The others agree with it, or add nothing to a sum.  All keep their times."""
        merged, rest = record.merged, value
        if (decision := merged.decisions.pop(name, None)) is not None:
            merged.store_edits[name] = decision.edit
        if name in self._sums:
            value = self._as_number(name, value)
            rest = None if value is None else 0
            for link in links.values():
                become_counter(link, name, partial(self._as_number, name))
        all_edits = {editor: link.edits.get(name) for editor, link in links.items()}
        all_edits[STORE] = merged.store_edits.get(name)
        candidates = candidates_of(merged, [editor for editor in editors if editor.link in all_edits], name)
        latest = candidates[-1].link if candidates and not of_branches else ""
        for editor, edit in all_edits.items():
            if edit is not None:
                # `starts.py` would find an opening in an edit that directly follows a first value.
                after = just_after(INITIAL) if edit.after == INITIAL else edit.after
                converted = Edit(edit.time, value if editor == latest else rest, edit.old, after)
                if editor == STORE:
                    merged.store_edits[name] = converted
                else:
                    corrections.take_edit(links[editor], name, converted)
        if of_branches and name in merged.values:
            self._outweigh(record, name, value, of_branches)

    def _outweigh(self, record: Record, name: str, value: Any, of_branches: list[TakenEdit]) -> None:
        """Give the store the latest edit, with which the branches' edits so far lead to the value."""
        merged = record.merged
        time = merged.time_of(name) if merged.winners[name].system == STORE else just_after(merged.time_of(name))
        rest = moved(value, total([edit.share for edit in of_branches]), None) if name in self._sums else value
        merged.store_edits[name], merged.winners[name] = Edit(time, rest, value, time), Winner(STORE, time)

    def _as_number(self, name: str, value: Any) -> Any:
        """A system may have a decimal as text.  What is no number at all counts as null."""
        try:
            return self._merger.fields.converters[name](value)
        except ValueError:
            return None
