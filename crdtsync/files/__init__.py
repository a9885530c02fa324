"""Reads tables from files as people and programs save them: CSV, NDJSON, xlsx and Parquet.

    with open(path, "rb") as file:
        table = open_table(file, path.name, Layout(columns=["sku", "price"], required=["sku"]))
        for row in table.rows():
            ...

`crdtsync import` and the hub's file source both read through it.  Memory use does not depend on the number of rows.  A
row that cannot be read carries its error, and the rows after it follow.  A file that cannot be read at all raises
`UnreadableFile`.  `notation` reads the numbers and dates in cells, and `keys` finds rows that share a key.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from contextlib import contextmanager
from typing import BinaryIO

from crdtsync import encryption
from crdtsync.errors import ExtraMissing
from crdtsync.files.delimited import CsvTable
from crdtsync.files.ndjson import NdjsonTable
from crdtsync.files.shops import as_shop_export
from crdtsync.files.stream import Stream, head_of
from crdtsync.files.table import Layout, Reading, Row, Table, UnreadableFile
from crdtsync.files.text import Text
from crdtsync.support.extras import install_advice

__all__ = ["Layout", "Reading", "Row", "Table", "UnreadableFile", "needing_extra", "open_table"]

ZIP, PARQUET = b"PK\x03\x04", b"PAR1\x15"
PIPED_MAX = 256 << 20  # xlsx and Parquet are read from their end, so from a pipe they are held in memory
REFUSED = {
    encryption.MAGICS: "encrypted with age. Give its identity file",
    (b"\xd0\xcf\x11\xe0",): "an old .xls workbook, or one with a password. Save it as xlsx or CSV, without a password",
    (b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh9"): "compressed, but not with gzip. Unpack it",
}


def open_table(file: BinaryIO, name: str, layout: Layout) -> Table:
    """The table in a file, or in a pipe if `layout.streaming`.  Its first bytes and its `name` decide the format.

    Raises UnreadableFile, or ExtraMissing for xlsx and Parquet.
    """
    stream = Stream(file)
    table = _open(stream, name.lower().removesuffix(encryption.SUFFIX).removesuffix(".gz"), layout)
    stream.commit()
    return as_shop_export(table, layout) if layout.shops and not layout.verbatim else table


def _open(stream: Stream, name: str, layout: Layout) -> Table:
    magic = head_of(stream.chunks(), 8)
    if any(each.startswith(magic) for each in encryption.MAGICS):  # a pipe is not read further than it has to be
        magic = head_of(stream.chunks(), encryption.HEAD_BYTES)
    for prefixes, advice in REFUSED.items():
        if magic.startswith(prefixes):
            raise UnreadableFile(f"The file is {advice}.")
    if magic.startswith(ZIP):
        with needing_extra("xlsx"):
            from crdtsync.files.xlsx import XlsxTable
        return XlsxTable(_seekable(stream), layout)
    if magic.startswith(PARQUET) or (magic.startswith(b"PAR1") and name.endswith(".parquet")):
        with needing_extra("parquet"):
            from crdtsync.files.parquet import ParquetTable
        return ParquetTable(_seekable(stream), layout)
    text = Text(stream, layout)
    if name.endswith((".csv", ".tsv")):
        json = text.start.startswith('{"')
    elif name.endswith((".ndjson", ".jsonl", ".json")):
        json = True
    else:  # an export of nothing is an empty file, whatever its name
        json = text.start.startswith(("{", "[")) if text.start else layout.verbatim
    kind = layout.format or ("ndjson" if json else "csv")
    return NdjsonTable(text, layout) if kind == "ndjson" else CsvTable(text, layout)


def _seekable(stream: Stream) -> BinaryIO:
    if stream.seekable:
        return stream.file
    stream.commit()
    copy = io.BytesIO()
    for chunk in stream.chunks():
        if copy.write(chunk) and copy.tell() > PIPED_MAX:
            raise UnreadableFile(f"A pipe can carry at most {PIPED_MAX:,} bytes of xlsx or Parquet. Name the file.")
    return copy


@contextmanager
def needing_extra(extra: str) -> Iterator[None]:
    """Report a failed import as a missing extra.  Its libraries are optional, and slow to import."""
    try:
        yield
    except ModuleNotFoundError as error:
        hint = install_advice(extra)
        raise ExtraMissing(f"The {extra} format needs the package {error.name}.", hint=hint) from error
