"""Knows the values that a table's rows have had, and so which ones a restore can have brought back.

Any other value is an edit from after the restore.  That is certain only if the hub knows all that the field has held:

- The backup has the row as the first copy left it, or a later state.  Or the hub has seen the row being created since
  the table's latest backfill, which may have been for a new column, and `proofs.py` says that no new row has its key.
- The record has never changed its key.  The backup may have another row under its present one.
- The system has not changed the field itself.  The change log lacks the steps between edits that were read together.
- No migration has added the column, which a restore can take away again.
- The row has never got another value from the hub, or the change log has all of those.  That is not enough for a
  reference with `ON UPDATE CASCADE`, since an earlier parent may have taken it to a new key.
- The same holds for all changed columns of a foreign key, since only together do they name a parent.

An uncertain value waits for the question about the restore, unless another system's edit is about to overwrite it.
Then it counts as a found edit, so that `undated.py` asks about the two.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence, Set
from functools import cached_property

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.catalogue import ForeignKey
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.records.merged import Merged
from crdtsync.hub.recovery.open_gaps import OpenGap
from crdtsync.hub.recovery.proofs import backfilled_at, has_first_copy, is_name, is_old_record, naming_fields
from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, NEVER, REPLACING, Snapshot, fields_of, is_dated
from crdtsync.hub.store.links.link import Link, Written
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.pieces import Reference
from crdtsync.hub.store.state import State

EARLIER_VALUES_MAX = 1_000_000  # that are remembered, the latest first
CUT_SHORT = 0  # is among the hashes if the logs have more than that


class EarlierValues:
    """Knows one flow's earlier values during one gap.  It reads the change log once, and only if it has to."""

    def __init__(self, store: State, route: Route, readers: Sequence[Flow], gap: OpenGap) -> None:
        """`readers` are all flows that read the entity."""
        self._store, self._route, self._flow, self._readers, self.gap = store, route, route.flow, readers, gap

    def has_had(self, key: str, name: str, value: object) -> bool:
        """Return whether the change log or the conflict log shows this value under a key that the record has had."""
        return any(hash_of(each, name, value) in self._hashes for each in (key, *self._former_keys.get(key, ())))

    def may_predate_history(self, merged: Merged, link: Link, name: str) -> bool:
        """Return whether the backup may have a value of this field from before all that `has_had` knows."""
        if not is_dated(link.created_at) and self.gap.lacks_mark:
            return True
        has_changed = is_dated(merged.time_of(name)) and merged.time_of(name) > link.created_at
        return has_changed and ChangeLog(self._store).start(self._flow.entity) > max(link.created_at, 0)

    def edited_fields(self, key: str, merged: Merged, link: Link, row: Snapshot) -> set[str]:
        """Return the fields of a restored row that are to be merged without an answer.  It has its stored form."""
        is_same = {name: equal(link.present(name), row[name]) for name in fields_of(link.known).keys() & row.keys()}
        if not (link.exists and link.known.get(EXISTS)) or all(is_same.values()):
            return set()
        is_known = self._knows_whole_life(merged, link, is_same) and self._has_kept_key(key, link)
        changed = [name for name, is_unchanged in is_same.items() if not is_unchanged]
        provable = {name for name in changed if is_known and self._would_know(key, merged, link, name, row[name])}
        contested = {name for name in changed if self._has_rival(merged, link, name)}
        edited = {name for name in provable | contested if not self.has_had(key, name, row[name])}
        return edited - (self.with_whole_references(set(changed) - edited) - contested)

    def with_whole_references(self, names: Set[str]) -> set[str]:
        """Return these fields, and all that share a foreign key with one."""
        return set(names).union(*(fields for _, fields in self._foreign_keys if fields & names))

    def _knows_whole_life(self, merged: Merged, link: Link, is_same: dict[str, bool]) -> bool:
        """Return whether the hub has followed the row since before the backup.  `is_same` compares it by field."""
        created_at, flow = link.created_at, self._flow
        if self.gap.at_takeover or NEVER < merged.deleted_at < created_at:  # the backup may have an earlier row
            return False
        if not is_dated(created_at):
            return self._has_first_copy
        if created_at < backfilled_at(self._store, flow):  # the hub may not have read all of its columns before
            return False
        is_seen = flow.backfill and not flow.where and link.basis(EXISTS, created_at) is Basis.REPORTED
        if EXISTS in link.edits and not is_seen:  # the hub may have first met the row in an update
            return False
        names = [is_same[name] for name in self._naming_fields & is_same.keys() if is_name(link.present(name))]
        return bool(is_old_record(self._route.mapper.fields.entity, is_same, names))

    def _has_kept_key(self, key: str, link: Link) -> bool:
        """Return whether the record has certainly had its key since its creation."""
        log, entity = ChangeLog(self._store), self._flow.entity
        is_listed = log.start(entity) <= max(link.created_at, 0)
        return not log.renames(entity) or (is_listed and key not in self._former_keys)

    def _would_know(self, key: str, merged: Merged, link: Link, name: str, value: object) -> bool:
        """Return whether the hub would know if the field had held this value before."""
        policy, edit = self._route.rules.policies.get(name, "lww"), link.edits.get(name)
        if policy not in (*REPLACING, "sum") or name in self._added:
            return False
        if edit is not None and (edit.time > link.created_at or edit.old is not None):
            return False
        # A row can also get the record's value without a write of that field, as by a cascade.
        has_followed = merged.time_of(name) > link.created_at and link.has(name, merged.values.get(name))
        if not (has_followed or name in link.pending or link.written.get(name, Written()).time > link.created_at):
            return True
        may_cascade = any(name in fields and each.on_update == "CASCADE" for each, fields in self._foreign_keys)
        return policy != "sum" and not may_cascade and self._lists_all(key, link, name, value)

    def _has_rival(self, merged: Merged, link: Link, name: str) -> bool:
        """Return whether an unsent edit would overwrite the field.  One from after the gap certainly wins."""
        if not self._route.two_way or self._route.rules.policies.get(name, "lww") != "lww":
            return False
        is_due = name in merged.values and name not in link.pending and not link.has(name, merged.values[name])
        is_concurrent = max(link.last_certain(name), link.created_at) < merged.time_of(name) <= self.gap.lost_at
        return is_due and is_concurrent

    def _lists_all(self, key: str, link: Link, name: str, value: object) -> bool:
        """Return whether the change log has all earlier values of a field, in the form that the row would show."""
        if name in self._route.mapper.fields.personal or Reference.parse(value):
            return False
        written = link.written.get(name, Written())
        is_plain = value is None or (type(value) in (str, int, bool) and type(value) is type(written.value))
        if not (is_plain and equal(written.stored, written.value)):  # a column may round what it gets
            return False
        if ChangeLog(self._store).start(self._flow.entity) > link.created_at or CUT_SHORT in self._hashes:
            return False
        return _changed_field(key, name) in self._hashes and _unlisted_change(key) not in self._hashes

    @cached_property
    def _has_first_copy(self) -> bool:
        return has_first_copy(self._store, self._flow, self._readers)

    @cached_property
    def _naming_fields(self) -> set[str]:
        return naming_fields(self._store, self._route)

    @cached_property
    def _added(self) -> set[str]:
        model = load_model(self._store, self._flow.system, self._flow.resource)
        return {self._flow.first_name(column) for column in model.added_at} if model else set()

    @cached_property
    def _foreign_keys(self) -> list[tuple[ForeignKey, set[str]]]:
        """Return the table's foreign keys, each with its fields."""
        model = load_model(self._store, self._flow.system, self._flow.resource)
        keys = model.table.foreign_keys if model else ()
        return [(each, set(sql.fields_from(self._flow, each.columns))) for each in keys]

    @cached_property
    def _former_keys(self) -> dict[str, set[str]]:
        """Return, by key, the former keys of all records that were renamed to it."""
        log, entity, former = ChangeLog(self._store), self._flow.entity, dict[str, set[str]]()
        for change in log.changes(entity) if log.renames(entity) else ():
            if change.kind == "rename":
                former.setdefault(change.key, set()).update({change.other_key, *former.get(change.other_key, ())})
        return former

    @cached_property
    def _hashes(self) -> set[int]:
        """Return the hashes of the latest facts in the logs, which take less memory than the facts."""
        latest = deque(self._read_logs(), 2 * EARLIER_VALUES_MAX)
        return {*latest, CUT_SHORT} if len(latest) == latest.maxlen else {*latest}

    def _read_logs(self) -> Iterator[int]:
        """Yield a hash for each fact.  Only the conflict log has an edit that lost before the record got it."""
        entity, system = self._flow.entity, self._flow.system
        for _, row in self._store.rows.items(state.CLOSED_CONFLICTS):
            sides = (side for side in row["sides"] if (row["entity"], side["system"]) == (entity, system))
            yield from (hash_of(row["key"], row["field"], side["value"]) for side in sides)
        for change in ChangeLog(self._store).changes(entity):
            if change.kind == "rename" or (change.kind == "update" and change.old is None):
                yield _unlisted_change(change.key)
            if change.kind == "rename":  # a backup has these values under the former key
                yield from (hash_of(change.other_key, name, value) for name, value in (change.values or {}).items())
            for name, value in (change.old or {}).items():
                yield from (hash_of(change.key, name, value), _changed_field(change.key, name))


def hash_of(key: str, name: str, value: object) -> int:
    return hash((key, name, repr(value)))


def _changed_field(key: str, name: str) -> int:
    """Return the hash which says that the change log has an earlier value of this field."""
    return hash((key, name))


def _unlisted_change(key: str) -> int:
    """Return the hash which says that the record has had a change whose old values the change log lacks."""
    return hash(key)
