"""Finds and replaces the rows of a table by their keys, a file at a time, so that memory stays bounded.

The library's `merge` is not used.  It writes keys into the log, where no erasure reaches them, and reads all files for
keys that have no order.

A replacement writes the files that have one of the keys again, and joins the small files once there are several.  The
versions that later ones have replaced get files of their own, which changes never touch.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from typing import Any
from uuid import uuid4

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from deltalake.transaction import AddAction
from xxhash import xxh3_64_intdigest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.delta.columns import CURRENT, DELETED, KEY
from crdtsync.hub.connectors.delta.table import LARGE, SMALL, DataFile, Table
from crdtsync.hub.connectors.files import calendars

FILE_BYTES = 16 << 20  # of a file's rows in memory
SMALL_SHARE = 0.25  # of that.  The name of a smaller file says so, since its size on disk does not
SMALL_FILES_MAX = 8
ROWS_AT_ONCE = 65_536
SAMPLE_ROWS = 1000


class Unreadable(Unavailable):
    """A data file is no Parquet, or has values that the table's types cannot hold."""


class Rows:
    """Finds the rows of a loaded table.  It remembers eight bytes for each record, to know which file has it."""

    def __init__(self, table: Table, key_columns: Sequence[str]) -> None:
        self._table, self._key_columns = table, key_columns
        self._hashes: dict[str, Any] = {}  # by file, which never changes: those of its latest rows' keys, sorted

    def all(self) -> Iterator[Any]:
        """The latest row of each key, in tables of Arrow."""
        schema = self._table.schema
        for file in self._table.files():
            if len(self._hashes_in(file)) if CURRENT in schema.names else True:
                yield from map(_latest, self._read(file, schema))

    def every(self, schema: Any) -> Iterator[Any]:
        """These columns of all rows, past versions included."""
        return (rows for file in self._table.files() for rows in self._read(file, schema))

    def overwrite(self, parts: Iterable[Any], schema: Any) -> None:
        """In one commit, give the table these rows and their schema in place of all that it has."""
        output = _Output(self._table, schema, self._key_columns)
        for rows in parts:
            output.add(rows)
        self._table.overwrite(output.finish(), schema)

    def with_keys(self, keys: Sequence[str]) -> Any:
        """Their latest rows."""
        schema, wanted = self._table.schema, pa.array(keys, pa.string())
        parts = (rows for file in self._files_with(_sorted_hashes(keys)) for rows in self._read(file, schema))
        return pa.concat_tables([schema.empty_table(), *(_latest(rows.filter(_has(rows, wanted))) for rows in parts)])

    def replace(self, keys: Sequence[str], new: Any, erased: Sequence[str] = ()) -> None:
        """In one commit, put new rows in place of the latest rows of `keys`, and remove all rows of the `erased`."""
        files, schema = self._table.files(), self._table.schema
        replaced, gone = pa.array(keys, pa.string()), pa.array(erased, pa.string())
        wanted = _sorted_hashes([*keys, *erased])
        touched = self._files_with(wanted)
        if erased and CURRENT in schema.names:
            touched += [file for file in files if file not in touched and self._has_any(file, gone)]
        if not (touched or len(new)):
            return
        if len(small := [file for file in files if file.path.startswith(SMALL)]) >= SMALL_FILES_MAX:
            touched = list(dict.fromkeys([*touched, *small]))
        output = _Output(self._table, schema, self._key_columns)
        for file in touched:
            for rows in self._read(file, schema):
                is_dropped = _has(rows, replaced)
                if CURRENT in schema.names:
                    is_dropped = pc.and_(is_dropped, _is_latest(rows))
                output.add(rows.filter(pc.invert(pc.or_(is_dropped, _has(rows, gone)))))
        output.add(new)
        self._table.commit(added := output.finish(), touched)
        if len(added) == 1 and CURRENT not in schema.names:  # which spares reading the keys of the new file
            old = [hashes[~_among(hashes, wanted)] for hashes in (self._hashes[file.path] for file in touched)]
            self._hashes[added[0].path] = np.sort(np.concatenate([*old, _sorted_hashes(new[KEY].to_pylist())]))

    def purge(self, erased: Sequence[str]) -> None:
        """Delete the table's old files, and the uncommitted ones of other programs that have a row of the `erased`.

        The commit of such a file cannot succeed, since the hub has replaced the file from which it has that row.
        """
        keys = pa.array(erased, pa.string())

        def has_erased_row(file: DataFile) -> bool:
            try:
                return bool(erased) and self._has_any(file, keys)
            except Unreadable:  # it has no data, or is still being written
                return False

        self._table.purge(has_erased_row)

    def _files_with(self, wanted: Any) -> list[DataFile]:
        """`wanted` are the hashes of keys."""
        files = self._table.files()
        self._hashes = {file.path: self._hashes_in(file) for file in files}
        return [file for file in files if _among(wanted, self._hashes[file.path]).any()]

    def _hashes_in(self, file: DataFile) -> Any:
        if file.path not in self._hashes:
            schema = pa.schema(field for field in self._table.schema if field.name in (KEY, CURRENT, DELETED))
            parts = (_latest(rows)[KEY].drop_null().to_pylist() for rows in self._read(file, schema))
            self._hashes[file.path] = _sorted_hashes([key for part in parts for key in part])
        return self._hashes[file.path]

    def _has_any(self, file: DataFile, keys: Any) -> bool:
        schema = pa.schema([self._table.schema.field(KEY)])
        return any(pc.any(_has(rows, keys)).as_py() for rows in self._read(file, schema))

    def _read(self, file: DataFile, schema: Any) -> Iterator[Any]:
        with self._table.open_file(file) as source:
            try:
                yield from _parts_of(source, schema)
            except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError) as error:
                raise Unreadable(
                    f"Cannot read {self._table.location}/{file.path}, which is damaged or has other types than its "
                    "table. Restore that file. Or move the table's folder away, and the hub fills a new one."
                ) from error


def _parts_of(source: Any, schema: Any) -> Iterator[Any]:
    """Yield a file's rows with these columns.  It may be another program's, and lacks the columns added after it."""
    # Spark writes times as INT96.  Arrow would read those as nanoseconds, which reach only from 1677 to 2262.
    reader = pq.ParquetFile(source, pre_buffer=False, coerce_int96_timestamp_unit="us")
    stored, metadata = {each.name: each.type for each in reader.schema_arrow}, reader.metadata.metadata or {}
    names = [name for name in schema.names if name in stored]
    julian = [name for name in names if calendars.is_julian(metadata, stored[name], schema.field(name).type)]
    for batch in reader.iter_batches(ROWS_AT_ONCE, columns=names, use_threads=False):
        arrays = {name: batch[name] if name in stored else pa.nulls(len(batch)) for name in schema.names}
        arrays |= {name: calendars.from_julian(batch[name].cast(schema.field(name).type)) for name in julian}
        yield pa.table(list(arrays.values()), schema=schema)


def _sorted_hashes(keys: Sequence[str]) -> Any:
    return np.sort(np.fromiter(map(xxh3_64_intdigest, map(str.encode, keys)), np.uint64, len(keys)))


def _among(some: Any, hashes: Any) -> Any:
    """For each of `some`, whether the sorted `hashes` have it."""
    return hashes.take(hashes.searchsorted(some), mode="clip") == some if len(hashes) else np.zeros(len(some), bool)


def _has(rows: Any, keys: Any) -> Any:
    return pc.is_in(rows[KEY], keys)


def _is_latest(rows: Any) -> Any:
    """In a history, a deleted record's last version says how far the table has come with it."""
    return pc.or_kleene(rows[CURRENT], rows[DELETED]).fill_null(False)


def _latest(rows: Any) -> Any:
    return rows.filter(_is_latest(rows)) if CURRENT in rows.schema.names else rows


def _repeats(texts: Any) -> bool:
    """Whether a dictionary is worth the time that it takes."""
    return bool(2 * pc.count_distinct(texts).as_py() <= len(texts))


class _Output:
    """The new files of one commit."""

    def __init__(self, table: Table, schema: Any, key_columns: Sequence[str]) -> None:
        self._table = table
        self._numbers = [each.name for each in schema if each.name in key_columns and each.type == pa.int64()]
        self._latest: list[Any] = []
        self._past: list[Any] = []
        self._added: list[AddAction] = []

    def add(self, rows: Any) -> None:
        self._add_to(self._latest, _latest(rows))
        if CURRENT in rows.schema.names:
            self._add_to(self._past, rows.filter(pc.invert(_is_latest(rows))))

    def _add_to(self, pending: list[Any], rows: Any) -> None:
        if len(rows):
            pending.append(rows)
        if sum(each.nbytes for each in pending) >= FILE_BYTES:
            self._write(pending)

    def finish(self) -> list[AddAction]:
        for pending in filter(None, (self._latest, self._past)):
            self._write(pending)
        return self._added

    def _write(self, pending: list[Any]) -> None:
        rows, sink = pa.concat_tables(pending), pa.BufferOutputStream()
        pending.clear()
        sample = rows.slice(0, SAMPLE_ROWS)
        repeating = [each.name for each in rows.schema if each.type == pa.string() and _repeats(sample[each.name])]
        with pq.ParquetWriter(sink, rows.schema, use_dictionary=repeating, store_schema=False) as writer:
            writer.add_key_value_metadata(calendars.GREGORIAN)
            writer.write_table(rows, ROWS_AT_ONCE)
        name = f"{SMALL if rows.nbytes < SMALL_SHARE * FILE_BYTES else LARGE}{uuid4()}.parquet"
        self._added.append(self._table.put_file(name, sink.getvalue(), self._statistics(rows)))

    def _statistics(self, rows: Any) -> str:
        """They stay in the log after an erasure, so they have no values but the bounds of numeric keys."""
        bounds = {name: pc.min_max(rows[name]).as_py() for name in self._numbers}
        return json.dumps({
            "numRecords": len(rows),
            "minValues": {name: each["min"] for name, each in bounds.items()},
            "maxValues": {name: each["max"] for name, each in bounds.items()},
            "nullCount": {name: rows[name].null_count for name in bounds},
        })  # fmt: skip
