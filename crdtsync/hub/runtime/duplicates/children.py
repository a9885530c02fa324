"""Gives the records that refer to a merged duplicate the key of the record that is kept.

A child whose own key holds that reference, as in a junction table, cannot be edited.  It is merged into the record
with the right key instead, so its counts and its own children follow in the same way.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from crdtsync.hub.connectors.sql.multisets import row_name
from crdtsync.hub.kit.batching import chunks, grouped
from crdtsync.hub.kit.spelling import binary_key, joined_key, key_text
from crdtsync.hub.records.duplicates import Forward
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.ids.keys import as_id, as_value
from crdtsync.hub.rules.privacy.joins import KEY, Join, Row, Texts, row_of, stored_rows, texts
from crdtsync.hub.rules.privacy.references import References
from crdtsync.hub.runtime.duplicates.merging import Merging, attribute
from crdtsync.hub.runtime.duplicates.pairs import ROWS_AT_ONCE
from crdtsync.hub.spec import COPIES, ROW
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store.links.edit import INITIAL
from crdtsync.hub.tasks.steps import Steps

CHILDREN_AT_ONCE = 100  # whose records fit into one batch of the store

Targets = Mapping[Join, Mapping[Texts, Forward]]  # by reference, the duplicate that each of its values names


class Children:
    def __init__(self, pipeline: Pipeline, references: References) -> None:
        self._pipeline, self._references = pipeline, references

    def follow(self, forwards: Sequence[Forward]) -> Steps[None]:
        """Read all records of the entities that can refer to these duplicates, and change those that do."""
        by_parent = grouped(forwards, lambda forward: forward.entity)
        joins = (join for join in self._references.joins if join.parent in by_parent and self._can_follow(join))
        for entity, some in grouped(joins, lambda join: join.child).items():
            targets = {join: self._targets(join, by_parent[join.parent]) for join in some}
            stored = stored_rows(self._pipeline.state, entity, self._references.key_fields(entity))
            for rows in chunks(stored, ROWS_AT_ONCE):
                keys = [row[KEY] for row in rows if any(join.values_in(row) in targets[join] for join in some)]
                for batch in chunks(keys, CHILDREN_AT_ONCE):
                    self._change(entity, batch, targets)
                yield 0

    def _can_follow(self, join: Join) -> bool:
        """A reference to the unique value itself is right as it is."""
        names = self._references.key_fields(join.parent)
        is_to_key = KEY in join.referenced or (bool(names) and set(names) <= set(join.referenced))
        return is_to_key and join.child in self._pipeline.mergers and self._references.can_follow(join)

    def _targets(self, join: Join, forwards: Sequence[Forward]) -> dict[Texts, Forward]:
        """A reference may name further columns than the key, such as a tenant, which the kept record has too."""
        work, found = Work(self._pipeline.state), {}
        for forward in forwards:
            values = work.record(join.parent, forward.kept).merged.values
            if named := texts(row_of(self._references.key_fields(join.parent), forward.key, values), join.referenced):
                found[named] = forward
        return found

    def _change(self, entity: str, keys: list[str], targets: Targets) -> None:
        pipeline = self._pipeline
        with pipeline.atomic_lock, pipeline.work() as work:
            if not pipeline.merging:
                return
            for record in work.records(entity, keys):
                record.touch(None)
            work.flush()
            for key in keys:
                work.atomic, record = True, work.record(entity, key)
                row = row_of(self._references.key_fields(entity), key, record.merged.values)
                if record.merged.exists and (changes := self._changes(work, row, targets)):
                    self._apply(work, record, row, changes)

    def _changes(self, work: Work, row: Row, targets: Targets) -> dict[str, Any]:
        """Return the new values of a row's references to duplicates."""
        changes = {}
        for join, forwards in targets.items():
            forward, merging = forwards.get(join.values_in(row) or ()), Merging(self._pipeline, work, join.parent)
            if forward is not None and not merging.is_reused(forward):
                parent = row_of(self._references.key_fields(join.parent), merging.present_key(forward), {})
                for name, theirs in zip(join.fields, join.referenced, strict=True):
                    if theirs in parent and key_text(row[name]) != parent[theirs]:
                        changes[name] = _like(row[name], parent[theirs], is_local=self._is_local(join.parent, theirs))
        return changes

    def _is_local(self, entity: str, name: str) -> bool:
        """Return whether a part of an entity's key is a local id, which may be that of another entity."""
        entities = self._pipeline.config.entities
        owner = entities[entity].foreign_keys.get(name, entity)
        return owner in entities and entities[owner].ids == "local"

    def _apply(self, work: Work, record: Record, row: Row, changes: dict[str, Any]) -> None:
        merger, key = self._pipeline.mergers[record.entity], self._new_key(record, row, changes)
        changes = merger.fields.convert(changes)
        if key is None or any(map(record.merged.held, changes)):
            return
        if key != record.key:
            Merging(self._pipeline, work, record.entity).merge(record.key, key, changes)
            work.flush(atomic=True)  # another child may go to the same key
            return
        attribute(record)
        for name, value in changes.items():
            merger.overrule(work, record, name, value, INITIAL)  # an edit that the hub has yet to read still wins

    def _new_key(self, record: Record, row: Row, changes: dict[str, Any]) -> str | None:
        """Return None for a row without a key whose name does not follow from its record's values."""
        names, changed = self._references.key_fields(record.entity), {**row, **changes}
        if ROW in names:
            if self._row_name(record, names, record.merged.values) != row[ROW]:
                return None
            changed[ROW] = self._row_name(record, names, record.merged.values | changes)
        if all(key_text(changed[name]) == key_text(row[name]) for name in names):
            return record.key
        return joined_key([key_text(changed[name]) for name in names])

    def _row_name(self, record: Record, names: Sequence[str], values: dict[str, Any]) -> str:
        fields = self._pipeline.mergers[record.entity].fields
        naming = fields.unseal({name: value for name, value in values.items() if name not in (*names, COPIES)})
        return row_name(naming, len(names) - 1, fields.personal)


def _like(old: Any, key: str, *, is_local: bool) -> Any:
    """Return a key in the type that the reference has.  A local id is a number unless it names its system."""
    if isinstance(old, bytes):
        return binary_key(key)
    return key if isinstance(old, str) and (as_id(old) is not None or not is_local) else as_value(key)
