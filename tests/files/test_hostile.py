"""Files that would fill the memory or take minutes if they were parsed are refused first."""

import gzip
import io
import tracemalloc
import zipfile

import pyarrow as pa
import pytest

from crdtsync.errors import InvalidValue
from crdtsync.files import Layout, UnreadableFile, open_table, table, xlsx
from crdtsync.files.dump import bounds
from crdtsync.files.dump.source import Options, open_source
from tests.files.samples import parquet, workbook

HEAD = "key,field,type,value\n"
SMALL = {"row_max": 1 << 20}


def gzipped(*texts):
    return gzip.compress("".join(texts).encode())


def padded_workbook(parts=1):
    out = io.BytesIO(workbook(A=[["key", "type", "value"]]))
    with zipfile.ZipFile(out, "a", zipfile.ZIP_DEFLATED) as archive:
        for number in range(parts):
            archive.writestr(f"xl/sharedStrings{number or ''}.xml", b"<si/>" * ((4 << 20) // parts))
    return out.getvalue()


def line(kind, item, count):
    return f'{{"key":"k","value":[{item * count}1],"type":"{kind}"}}\n'


FILES = {
    "large value": (lambda: line("lwwregister", '{"a":[]},', 300_000), SMALL, "larger than 1,048,576 bytes"),
    "many objects": (lambda: line("orset", '{"a":[]},', 300_000), {}, "lists and objects"),
    "many objects in a cell": (lambda: f'{HEAD}k,,orset,"[{"[]," * 500_000}1]"\n', {}, "lists and objects"),
    "commas": (lambda: HEAD + "," * (4 << 20), {}, "line 2: The row has more than 16,384 cells"),
    "commas after a stray quote": (lambda: HEAD + 'a"' + "," * (4 << 20), {}, "16,384 cells"),
    "commas on many lines": (lambda: HEAD + '"\n' + f'"{"," * 9000}"\n' * 500, {}, "16,384 cells"),
    "commas for a header": (lambda: "," * (4 << 20), {}, "Line 1: The row is larger"),
    "deep cell": (lambda: f"{HEAD}k,,lwwregister,{'[' * 20_000}{']' * 20_000}\n", {}, "nested too deeply"),
    "zip bomb": (padded_workbook, {}, "unpacks to more"),
    "parquet bomb": (lambda: parquet({"key": [b"x" * (20 << 20)]}, compression="zstd"), SMALL, "unpack to"),
    "gzip of blank lines": (lambda: gzipped(HEAD, "\n" * (4 << 20)), {}, "gzip file unpacks to far more"),
    "gzip of old Mac lines": (lambda: gzipped(HEAD, "\r" * (4 << 20)), {}, "gzip file unpacks to far more"),
    "gzip of blank NDJSON": (lambda: gzipped('{"key":"k"}', " \r\n" * (2 << 20)), {}, "gzip file unpacks to far more"),
    "gzip of spaces": (lambda: gzipped(HEAD) + gzipped(" " * (1 << 20)) * 99, {}, "gzip file unpacks to far more"),
    "parquet of empty rows": (lambda: parquet({"key": pa.nulls(3_000_000, pa.int8())}), {}, "far more than a table"),
    "zip bomb in many parts": (lambda: padded_workbook(parts=8), {}, "unpacks to more"),
}


@pytest.mark.parametrize("name", FILES)
def test_it_is_refused_in_bounded_memory(name, monkeypatch):
    monkeypatch.setattr(bounds, "CONTAINERS_MAX", 20_000)
    build, options, message = FILES[name]
    content = build()
    file = io.BytesIO(content.encode() if isinstance(content, str) else content)
    tracemalloc.start()
    try:
        with pytest.raises(InvalidValue, match=message), open_source(file, "f", Options(**options)) as source:
            list(source.lines())
        assert tracemalloc.get_traced_memory()[1] < 24 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("item", ['"[{",', '{"$tuple":[1]},', '{"$date":"2026-01-31"},'])
def test_a_large_set_is_not_taken_for_one(item, monkeypatch):
    monkeypatch.setattr(bounds, "CONTAINERS_MAX", 10)
    with open_source(io.BytesIO(line("orset", item, 100).encode()), "f", Options(row_max=100)) as source:
        assert [len(each.object.value) for each in source.lines()] == [101]


@pytest.mark.parametrize(("head", "row", "blank"), [("sku,n\n", "a,1\n", ",\n"), ("", '{"sku": "a"}\n', "\n")])
def test_only_an_endless_run_of_blank_lines_is_refused(head, row, blank, monkeypatch):
    def rows(text):
        return list(open_table(io.BytesIO(text.encode()), "f", Layout()).rows())

    monkeypatch.setattr(table, "ROWS_FREE", 50)
    assert len(rows(head + (row + blank * 45) * 3)) == 3
    with pytest.raises(UnreadableFile, match="more than 50 lines hold no record"):
        rows(head + row + blank * 55)


def test_a_sheet_of_mostly_empty_cells_is_refused(monkeypatch):
    content = workbook(A=[["sku", "n"], *[["a", *[None] * 1000, "far"]] * 40])
    monkeypatch.setattr(xlsx, "CELLS_FREE", 35_000)
    with pytest.raises(UnreadableFile, match="mostly empty cells"):
        list(open_table(io.BytesIO(content), "f", Layout()).rows())
