"""Writes the rows of a query's result, or a saga's states, as records with versions and entries in the change log.

Nothing is merged here, so a record has no edits, and is never expanded.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.merged import Merged, next_version
from crdtsync.hub.records.settled import SETTLED_BYTES_MAX, Settled, SettledLink
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.records.work import EntityWork
from crdtsync.hub.spec import QUERY, SAGA
from crdtsync.hub.stages.commit.batches import REFUSED
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.merge.write_checks import comparable
from crdtsync.hub.store import pieces, state
from crdtsync.hub.store.links.edit import UNKNOWN
from crdtsync.hub.store.logs.change_log import Change, ChangeKind
from crdtsync.support.clock import Clock

Values = dict[str, Any]
Rows = Mapping[str, Values | None]  # by key; None deletes the record

KEY_RULE = f"A key must have at most {state.KEY_BYTES_MAX:,} bytes, and no NUL."
NO_PROVENANCE = codec.unpack(Merged().pack())[-1]


@dataclass
class Written:
    different: int = 0  # records that were not as the result has them
    refused: dict[str, str] = field(default_factory=dict)  # by key, why a row cannot be stored.  Its record stays


class _Cause:
    """What the records of one unit of work share."""

    def __init__(self, clock: Clock, correlation: str, source: str) -> None:
        self.time, self.correlation, self.source = clock.time(), correlation or clock.unique_id()[5:], source
        self.links = [SettledLink(source, 0, self.time, created=self.time)]


def is_valid_key(key: str) -> bool:
    return len(key.encode()) <= state.KEY_BYTES_MAX and "\0" not in key


def write(pipeline: Pipeline, entity: str, rows: Rows, *, check_maps: bool = False, correlation: str = "") -> Written:
    """With `check_maps`, it also restores the maps that services have changed."""
    keys, fields = list(filter(is_valid_key, rows)), pipeline.mergers[entity].fields
    written = Written(refused={key: KEY_RULE for key in rows.keys() - keys if rows[key] is not None})
    try:
        with pipeline.work() as work:
            if not pipeline.merging:
                return written
            source = SAGA if fields.entity.saga_of else QUERY
            records, cause = work.entity(entity), _Cause(work.clock, correlation, source)
            records.load(keys)
            for key in keys:
                try:
                    _update(records, fields, key, rows[key], cause)
                except Invalid as error:
                    written.refused[key] = str(error)
            if check_maps:
                _restore_maps(pipeline, records, keys)
        written.different = len(records.derived)
    except REFUSED as error:
        if len(keys) == 1:
            return Written(refused=written.refused | {keys[0]: str(error)})
        for key in keys:
            alone = write(pipeline, entity, {key: rows[key]}, check_maps=check_maps, correlation=correlation)
            written.different += alone.different
            written.refused |= alone.refused
    return written


def _update(records: EntityWork, fields: Fields, key: str, row: Values | None, cause: _Cause) -> None:
    before = read_published(records.rows[key])
    had = before.values
    if before.erased or row == (had if before.exists else None):
        return
    values = {} if row is None else fields.seal(key, fields.convert(row), had)
    new = {name: value for name, value in values.items() if had.get(name, UNKNOWN) != value}
    keeps_fields = had.keys() <= values.keys()
    if keeps_fields:
        if not new:
            return
        values = had | new  # 1.0 stays, though the row now has 1
        old = {name: had[name] for name in new if name in had}
        records.derived[key] = new
    else:
        values = dict(values)
        old = {name: value for name, value in had.items() if name in new or name not in values}
        _replace_map(records, key, values)
    version = next_version(before.version, cause.time)
    records.rows[key] = _packed_row(version, None if row is None else values, cause, may_settle=records.layout.settles)
    kind: ChangeKind = "delete" if row is None else "update" if before.exists else "create"
    records.changes.append(Change(key, version, kind, cause.time, cause.source, "", cause.correlation, old, new))


def _packed_row(version: int, values: Values | None, cause: _Cause, *, may_settle: bool) -> bytes:
    """In the settled form where possible, since the compiled routines deliver that."""
    if values is not None and may_settle:
        packed = Settled(version, cause.time, cause.correlation, True, False, values, cause.links).pack()
        if len(packed) <= SETTLED_BYTES_MAX and pieces.MARK not in packed:
            return packed
    return codec.pack([version, cause.time, cause.correlation, values is not None, False, values or {}, NO_PROVENANCE])


def _restore_maps(pipeline: Pipeline, records: EntityWork, keys: list[str]) -> None:
    unchanged = [key for key in keys if key not in records.derived]
    for key, stored in zip(unchanged, pipeline.state.maps([f"{records.entity}:{k}" for k in unchanged]), strict=True):
        values = read_published(records.rows[key]).values
        if stored != values and comparable(stored, values) != values:
            _replace_map(records, key, values)


def _replace_map(records: EntityWork, key: str, values: Values) -> None:
    records.derived[key] = values
    records.replaced.add(key)
