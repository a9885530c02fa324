"""Outbound flows: writes records to a Parquet dataset, and reads them back for reconciliation."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing
from datetime import UTC, datetime
from itertools import chain
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from crdtsync.encryption import Keys
from crdtsync.hub.connector import Event, Page, Problem, Result, Unavailable, Write
from crdtsync.hub.connectors.files import columns
from crdtsync.hub.connectors.files.dataset import BATCH, MANIFEST, REBUILD, Dataset, File, Manifest
from crdtsync.hub.kit import codec, expressions
from crdtsync.hub.spec import Flow

CURRENT = "current"
META = {
    "_key": "string", "_version": "integer", "_batch": "integer", "_time": "datetime", "_deleted": "boolean",
    "_correlation": "string",
}  # fmt: skip
MERGE_BELOW = 1_000_000  # rows; a larger file is not merged again
PAGE = 1000
UNERASED = (
    "The deletion is written, but earlier parts may have the record, and the hub has no key to rewrite them. Erase it "
    "where they are read and drop this letter, or add `identity_file` and replay it."
)


class Sink:
    """The output of one flow.  Its methods raise Unavailable or OSError."""

    def __init__(self, root: Path, flow: Flow, to: Keys = (), keys: Keys = ()) -> None:
        """`to` and `keys` are those of a `Dataset`."""
        self._flow, self._options = flow, flow.options
        self._dataset = Dataset(root / flow.resource, flow.options.mode, to, keys)
        self._declared = {**_field_types(flow), **flow.options.columns}

    def write(self, writes: Sequence[Write]) -> list[Result]:
        self._dataset.create()
        with self._dataset.locked() as manifest:
            manifest.batches += 1
            schema = {**META, **manifest.schema, **self._declared}
            results, accepted, rows = [], [], []
            has_sealed_parts = self._options.is_write_only and bool(manifest.schema)
            for write in writes:
                try:
                    rows.append(self._row(write, schema, manifest.batches))
                except ValueError as error:
                    results.append(Result("rejected", str(error)))
                else:
                    results.append(Result("rejected", UNERASED) if write.erase and has_sealed_parts else Result())
                    accepted.append(write)
            if accepted:
                try:
                    self._apply(manifest, schema, accepted, rows)
                except ValueError as error:
                    raise Unavailable(f"{error}. Set a type that fits all its values in `columns`.") from None
        return results

    def _row(self, write: Write, schema: dict[str, str], batch: int) -> tuple[dict[str, Any], dict[str, str]]:
        """(stored values, their types).  Adds the row's columns to `schema`, unless it raises ValueError."""
        row, types = {}, {}
        for name, value in _merged(write.data, write.key_data).items():
            if name in META:
                raise ValueError(f"The column name {name} is reserved. Map the field to another name.")
            if value is None:
                continue
            own = columns.type_of(value)
            kind = schema.get(name, own)
            kind = types[name] = kind if name in self._declared else columns.WIDER.get((kind, own), kind)
            try:
                row[name] = columns.encode(kind, value)
            except ValueError as error:
                raise ValueError(
                    f"The column {name!r} has the type {kind}, but {error}. Correct the record, or set the "
                    "column's type in `columns`."
                ) from None
        schema.update(types)
        time = datetime.fromtimestamp(write.time, UTC)
        row.update(zip(META, (write.key, write.version, batch, time, write.deleted, write.correlation), strict=True))
        return row, types

    def _apply(
        self,
        manifest: Manifest,
        schema: dict[str, str],
        writes: list[Write],
        rows: list[tuple[dict[str, Any], dict[str, str]]],
    ) -> None:
        dataset, full = self._dataset, self._options.mode == "full"
        for row, types in rows:  # a later row may have widened a column
            row.update({
                name: columns.encode(schema[name], row[name]) for name, kind in types.items() if kind != schema[name]
            })  # fmt: skip
        kept = [row for row, _ in rows if not (full and row["_deleted"])]
        new = pa.Table.from_pylist(kept, columns.arrow_schema(schema)).to_batches(BATCH)
        if full:
            old = self._without(manifest.files, schema, [write.key for write in writes])
            manifest.files = [dataset.stage(CURRENT + dataset.extension, schema, chain(old, new))]
        else:
            erased = [write.key for write in writes if write.erase]
            part = dataset.stage(f"part-{manifest.batches:010}{dataset.extension}", schema, new)
            manifest.files = [*self._revised(manifest.files, schema, erased), part]
        manifest.schema = schema
        dataset.commit(manifest)

    def _revised(self, files: list[File], schema: dict[str, str], erased: list[str]) -> list[File]:
        """The earlier parts: merged if they are too many, without erased rows, and with the present column types."""
        if self._options.is_write_only:
            return self._remaining(files)
        small = [file for file in files if file.rows < MERGE_BELOW]
        merged = small[: len(small) // 2] if len(small) >= self._options.parts_max else []
        revised = [self._dataset.stage(merged[0].name, schema, self._without(merged, schema, erased))] if merged else []
        gone = {file.name for file in merged}
        for file in files:
            if file.name in gone:
                continue
            if not file.schema.items() <= schema.items() or (erased and self._has(file, erased)):
                file = self._dataset.stage(file.name, schema, self._without([file], schema, erased))
            revised.append(file)
        return sorted((file for file in revised if file.rows), key=lambda file: file.name)

    def _remaining(self, files: list[File]) -> list[File]:
        """Parts that the hub cannot read are never merged.  Their reader may take them away instead."""
        return [file for file in files if (self._dataset.folder / file.name).exists()]

    def _has(self, file: File, keys: list[str]) -> bool:
        wanted = pa.array(keys, pa.string())
        return any(pc.is_in(batch["_key"], wanted).true_count for batch in self._dataset.batches(file, ["_key"]))

    def _without(self, files: list[File], schema: dict[str, str], keys: list[str]) -> Iterator[Any]:
        """The rows of the files that have other keys, in full-sized batches, which become the row groups."""
        unwanted, pending, count = pa.array(keys, pa.string()), [], 0
        for file in files:
            for batch in self._dataset.batches(file):
                batch = batch.filter(pc.invert(pc.is_in(batch["_key"], unwanted)))
                pending.append(columns.convert(batch, file.schema, schema))
                count += len(batch)
                if count >= BATCH:
                    yield from pa.Table.from_batches(pending).combine_chunks().to_batches()
                    pending, count = [], 0
        if count:
            yield from pa.Table.from_batches(pending).combine_chunks().to_batches()

    def scan(self, after: str | None) -> Iterator[Page]:
        """The current records by key.  They go through a temporary database, since they may not fit in memory."""
        if self._options.is_write_only:
            raise Unavailable(f"The files of {self._flow.name} are encrypted. Add `identity_file` to compare them.")
        if not self._dataset.folder.exists():
            yield Page(total=0)
            return
        with closing(sqlite3.connect("")) as latest:
            latest.execute("CREATE TABLE latest (key TEXT PRIMARY KEY, version, batch, row)")
            with self._dataset.locked() as manifest:
                latest.executemany(
                    "INSERT INTO latest VALUES (?, ?, ?, ?) ON CONFLICT (key) DO UPDATE SET version = excluded.version,"
                    " batch = excluded.batch, row = excluded.row"
                    " WHERE (excluded.version, excluded.batch) > (version, batch)",
                    self._packed(manifest),
                )
            (total,) = latest.execute("SELECT count(row) FROM latest").fetchone()
            yield Page(total=total)
            rows = latest.execute(
                "SELECT key, row FROM latest WHERE row NOTNULL AND (:key ISNULL OR key > :key) ORDER BY key",
                {"key": after},
            )
            while page := rows.fetchmany(PAGE):
                yield Page([self._event(codec.unpack(row), manifest.schema) for _, row in page], page[-1][0], total)

    def _packed(self, manifest: Manifest) -> Iterator[tuple[str, int, int, bytes | None]]:
        for file in manifest.files:
            for batch in self._dataset.batches(file):
                for row in batch.to_pylist():
                    yield row["_key"], row["_version"], row["_batch"], None if row["_deleted"] else codec.pack(row)

    def _event(self, row: dict[str, Any], schema: dict[str, str]) -> Event:
        data = {name: columns.decode(kind, row.get(name)) for name, kind in schema.items() if name not in META}
        return Event(self._flow.resource, data, time=row["_time"].timestamp(), version=row["_version"], current=True)

    def check(self) -> list[Problem]:
        folder = self._dataset.folder
        nearest = next(path for path in (folder, *folder.parents) if path.exists())
        if not (nearest.is_dir() and os.access(nearest, os.W_OK | os.X_OK)):
            return [Problem(f"{nearest} is not a folder that this user can write to.", self._flow, "resource")]
        if nearest != folder:
            return []
        with self._dataset.locked(recover=False) as manifest:
            files = self._remaining(manifest.files) if self._options.is_write_only else manifest.files
            found = [f"{damage} {REBUILD}" for damage in map(self._dataset.damage, files) if damage]
            listed = {file.name for file in manifest.files}
            found += [
                f"{path} is not in {MANIFEST}, but readers of the folder see its rows. Move it away."
                for path in self._dataset.tables("[!._]*")
                if path.name not in listed
            ]
        return [Problem(message, self._flow, "resource") for message in found]


def _merged(data: dict[str, Any], key: dict[str, Any]) -> dict[str, Any]:
    """The data with the key laid over it.  Both may have parts of one nested object."""
    merged = {**key, **data}
    for name, value in key.items():
        both = isinstance(value, dict) and isinstance(data.get(name), dict)
        merged[name] = _merged(data[name], value) if both else value
    return merged


def _field_types(flow: Flow) -> dict[str, str]:
    """The column types that follow from the entity, so that a column exists before it has a value."""
    types = {}
    for name, field in {} if flow.transform else flow.fields.items():
        sent = (name in flow.map or not flow.map) and name not in flow.read_only and (flow.pii or not field.pii)
        path = (expressions.plain_path(flow.map[name]) if flow.map else (name,)) if sent else None
        if path and len(path) == 1 and path[0] not in flow.key_paths and field.type not in ("", "list"):
            types[path[0]] = columns.DECIMAL if field.type == "decimal" else field.type
    return types
