"""Files that would fill the memory if they were parsed are refused first."""

import io
import tracemalloc
import zipfile

import pytest

from crdtsync.errors import InvalidValue
from crdtsync.files.dump import bounds
from crdtsync.files.dump.source import Options, open_source
from tests.files.samples import parquet, workbook

HEAD = "key,field,type,value\n"
SMALL = {"row_max": 1 << 20}


def padded_workbook():
    out = io.BytesIO(workbook(A=[["key", "type", "value"]]))
    with zipfile.ZipFile(out, "a", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("xl/sharedStrings.xml", b"<si/>" * (4 << 20))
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
