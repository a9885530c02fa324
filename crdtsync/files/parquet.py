"""Parquet.  Values keep their types; times are cut to microseconds, and NaN is None."""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import Any, BinaryIO

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from crdtsync.files.table import (
    CELLS_FREE,
    EVERYTHING,
    ROWS_FREE,
    Layout,
    Reading,
    Row,
    Table,
    UnreadableFile,
    name_columns,
)

BATCH = 2000  # rows
BATCH_BYTES = 16 << 20
RATIO_MAX = 1000  # of unpacked to packed bytes; columns of few distinct values take almost no room


class ParquetTable(Table):
    """A Parquet file.  The index that pandas adds is left out."""

    format = "parquet"

    def __init__(self, file: BinaryIO, layout: Layout) -> None:
        with _reading():
            # With a buffer, pyarrow reads a row group piece by piece.  INT96 is how Spark writes timestamps.
            self._file = pq.ParquetFile(file, buffer_size=1 << 16, pre_buffer=False, coerce_int96_timestamp_unit="us")
            metadata, stored = self._file.metadata, self._file.schema_arrow.names
            groups = list(map(metadata.row_group, range(metadata.num_row_groups)))
            rows, unpacked = sum(group.num_rows for group in groups), sum(map(_bytes, groups))
            size = file.seek(0, io.SEEK_END)
            row_bytes = max((_bytes(group) // max(1, group.num_rows) for group in groups), default=0)
        if row_bytes > BATCH_BYTES + layout.row_max:
            raise UnreadableFile(
                f"The rows of the Parquet file unpack to {row_bytes:,} bytes each. Split their values."
            )
        if rows > ROWS_FREE + size or unpacked > 8 * CELLS_FREE + RATIO_MAX * size:
            raise UnreadableFile(
                f"The Parquet file unpacks to far more than a table of its size does: {rows:,} rows from {size:,} "
                "bytes. If it is meant to, split it, or save it as CSV."
            )
        self._batch = max(1, min(BATCH, BATCH_BYTES // max(1, row_bytes)))
        self._kept = [index for index, name in enumerate(stored) if not name.startswith("__index_level_")]
        self.columns = name_columns([stored[index].strip() for index in self._kept], layout)
        self.total = metadata.num_rows

    def rows(self, reading: Reading = EVERYTHING) -> Iterator[Row]:
        number = 0
        with _reading():
            for batch in self._file.iter_batches(self._batch, use_threads=False):
                plain = pa.record_batch([_plain(batch.column(index)) for index in self._kept], names=self.columns)
                yield from _rows(plain, number + 1)
                number += len(batch)


def _bytes(group: Any) -> int:
    """The unpacked size of a row group.  A list of equal values takes almost no bytes until it is read."""
    columns = map(group.column, range(group.num_columns))
    return sum(max(column.total_uncompressed_size, 8 * column.num_values) for column in columns)


def _rows(batch: Any, first: int) -> list[Row]:
    try:
        size = batch.nbytes // max(1, len(batch))
        return [Row(number, data, "", size) for number, data in enumerate(batch.to_pylist(), first)]
    except (ValueError, OverflowError):
        if len(batch) == 1:
            return [Row(first, {}, "The row has invalid text, or a date outside the years 1 to 9999.")]
        return [row for index in range(len(batch)) for row in _rows(batch.slice(index, 1), first + index)]


def _plain(column: Any) -> Any:
    if pa.types.is_float64(column.type) or pa.types.is_float32(column.type):
        return pc.if_else(pc.is_nan(column), None, column)
    kind = _in_microseconds(column.type)
    return column if kind == column.type else column.cast(kind, safe=False)


def _in_microseconds(kind: Any) -> Any:
    if pa.types.is_struct(kind):
        return pa.struct([field.with_type(_in_microseconds(field.type)) for field in kind])
    if pa.types.is_list(kind):
        return pa.list_(kind.value_field.with_type(_in_microseconds(kind.value_type)))
    if getattr(kind, "unit", "") != "ns":
        return kind
    if pa.types.is_timestamp(kind):
        return pa.timestamp("us", kind.tz)
    return pa.time64("us") if pa.types.is_time(kind) else pa.duration("us")


@contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except (pa.ArrowException, OSError, UnicodeDecodeError) as error:
        if getattr(error, "errno", None):  # the disk failed, not the file
            raise
        reason = str(error).partition("\n")[0].partition(". ")[0].rstrip(".")
        raise UnreadableFile(f"The Parquet file is incomplete or damaged ({reason}). Copy it again.") from None


def write_parquet(file: BinaryIO, columns: dict[str, str], rows: Iterable[Sequence[Any]]) -> None:
    """Write rows.  `columns` gives the name of a pyarrow type for each, or "decimal SCALE"."""
    schema = pa.schema({
        name: pa.decimal128(38, int(kind.split()[1])) if kind.startswith("decimal") else pa.type_for_alias(kind)
        for name, kind in columns.items()
    })  # fmt: skip
    rest = iter(rows)
    with pq.ParquetWriter(file, schema) as writer:
        while batch := list(islice(rest, 10 * BATCH)):
            arrays = [
                pa.array(cells, field.type) for cells, field in zip(zip(*batch, strict=True), schema, strict=True)
            ]
            writer.write_batch(pa.record_batch(arrays, schema=schema))
