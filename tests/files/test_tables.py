"""crdtsync.files: tables as people and programs save them."""

import gzip
import io
import tracemalloc
from datetime import UTC, datetime
from decimal import Decimal

import pyarrow as pa
import pytest

from crdtsync.files import Layout, UnreadableFile, open_table
from crdtsync.files.table import ROW_MAX
from tests.files.samples import SHOPIFY, parquet, workbook

CLEAN = 'sku,name,list_price\n007,Café,1.10\nB-2,"Bolt; 5"", long",\n'
EXPECTED = [
    {"sku": "007", "name": "Café", "list_price": "1.10"},
    {"sku": "B-2", "name": 'Bolt; 5", long', "list_price": None},
]


def table(content, name="a.csv", **layout):
    content = content.encode() if isinstance(content, str) else content
    layout = {"columns": ["sku", "name", "list_price"], "required": ["sku"], **layout}
    return open_table(io.BytesIO(content), name, Layout(**layout))


def outcome(content, name="a.csv", **layout):
    """(number, key or error) of each row."""
    return [(row.number, row.error or row.data["sku"]) for row in table(content, name, **layout).rows()]


def delimited(mark):
    return CLEAN.replace(",", mark).replace(f"{mark} long", ", long")


SAVED = {
    "clean": CLEAN,
    "byte order mark": CLEAN.encode("utf-8-sig"),
    "gzip": gzip.compress(CLEAN.encode()),
    "crlf": CLEAN.replace("\n", "\r\n"),
    "cr": CLEAN.replace("\n", "\r"),
    "no last line break": CLEAN.rstrip(),
    "semicolons": delimited(";"),
    "tabs": delimited("\t"),
    "bars": delimited("|"),
    "spaces": delimited(", ").replace("007", " 007 "),
    "declared delimiter": "sep=:\n" + delimited(":"),
    "title rows": "Products, March\nBy: Ann,Bob,Cy,Di\n;;\n" + delimited(";"),
    "blank rows": "\n" + CLEAN.replace("\n", "\n,,\n \n"),
    "header spelling": CLEAN.replace("sku,name,list_price", " SKU,Name ,List Price"),
    "empty columns": CLEAN.replace("\n", ",,\n"),
    "index column": ",sku,name,list_price\n" + "".join(f"0,{line}\n" for line in CLEAN.splitlines()[1:]),
    "code fence": f"```csv\n{CLEAN}```\n",
    "totals": CLEAN + "Total,,1.10\n",
    "workbook": workbook(
        {"A2": "000", "C2": "#,##0.00"}, A=[["SKU", "name", "List Price"], [7, "Café ", 1.1], ["B-2", 'Bolt; 5", long']]
    ),
    "joined files": CLEAN.replace("B-2", "\ufeffsku,name,list_price\nB-2"),
}


@pytest.mark.parametrize("form", SAVED)
def test_every_way_to_save_a_table_gives_the_same_rows(form):
    assert [(row.data, row.error) for row in table(SAVED[form]).rows()] == [(data, "") for data in EXPECTED]


def test_without_expected_names_the_header_is_the_first_row_with_several_cells():
    found = table("Products\n\nA;B\n1;2,5\n", columns=[], required=[])
    assert (found.columns, found.total, [row.data for row in found.rows()]) == (["A", "B"], 1, [{"A": "1", "B": "2,5"}])


def test_a_single_column_is_not_split():
    assert outcome("sku\na;b\nc\n") == [(2, "a;b"), (3, "c")]


def test_an_exact_name_wins_over_a_similar_one():
    assert table("SKU,sku\n1,2\n").columns == ["SKU", "sku"]


@pytest.mark.parametrize(
    ("bad", "message"),
    [
        (b"B", "The row has 1 cell; the first row has 2"),
        (b"B,x,y", "Quote cells"),
        (b'B,"open', "quote is not closed"),
        (b'B,"x"y', "quote is not closed"),
        (b"B,\0\0", "NUL"),
        pytest.param(b"," * (3 * ROW_MAX), "larger than 1,048,576 bytes", id="long"),
    ],
)
def test_a_bad_row_costs_only_itself(bad, message):
    rows = outcome('sku,name\nA,"two\nlinés"\n'.encode() + bad + b"\nC,x\nD,x\n")
    assert message in rows[1][1]
    assert rows == [(2, "A"), (4, rows[1][1]), (5, "C"), (6, "D")]


def test_an_open_quote_does_not_swallow_a_large_file():
    rows = outcome('sku,name\nA,"open\n' + f"B,{'x' * 1000}\n" * 2000)
    assert "quote" in rows[0][1]
    assert rows[1:] == [(number, "B") for number in range(3, 2003)]


@pytest.mark.long
def test_a_long_line_is_not_held_in_memory():
    content = gzip.compress(b"sku,name\n" + b"," * (20 << 20) + b"\nA,x\n", 1)
    tracemalloc.start()
    try:
        rows = outcome(content)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert rows[1] == (3, "A")
    assert peak < 12 << 20


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@pytest.mark.parametrize(
    ("encoding", "key", "line"),
    [
        ("cp1250", "Łódź", 42), ("cp1251", "Молоко", 42), ("cp1252", "Café", 42), ("shift_jis", "東京", 42),
        ("utf-16", "Łódź", 1), ("utf-16-le", "A", 1), ("utf-16-be", "A", 1), ("utf-32", "Łódź", 1),
    ],
)  # fmt: skip
def test_any_encoding_but_utf8_must_be_named(encoding, key, line, pack):
    content = pack(("sku\n" + "A\n" * 40 + key).encode(encoding))
    with pytest.raises(UnreadableFile, match=f"Line {line} is not UTF-8 text.* set `encoding`"):
        table(content)
    assert outcome(content, encoding=encoding)[-1] == (42, key)


def test_a_named_encoding_is_checked_too():
    with pytest.raises(UnreadableFile, match="Line 3 is not cp1252 text"):
        table("sku\nA\nŤ\n".encode("cp1250"), encoding="cp1252")
    assert outcome("sku\nŤ\n".encode("utf-8-sig"), encoding="cp1252") == [(2, "Ť")]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_only_a_growing_file_may_end_within_a_character(encoding):
    content = "sku\nA\nBŤ".encode(encoding)[:-1]
    assert outcome(content, encoding=encoding, growing=True)[0] == (2, "A")
    with pytest.raises(UnreadableFile, match="Line 3 is not"):
        table(content, encoding=encoding)


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("a.csv", b"id,name\n1,x\n", "no column 'sku'"),
        ("a.csv", b"sku,Name,NAME\n", "two columns named 'name'"),
        ("a.csv.gz", gzip.compress(CLEAN.encode() * 99)[:-9], "incomplete or damaged"),
        ("a.parquet", parquet({"sku": ["A"]})[:-9], "incomplete or damaged"),
        ("a.parquet", parquet({"id": ["A"]}), "no column 'sku'"),
        ("a.xlsx", b"PK\x03\x04", "incomplete or damaged"),
        ("a.xls", b"\xd0\xcf\x11\xe0", "Save it as xlsx"),
        ("a.xlsx", workbook(A=[["sku", "name"], ["A", "=1+1"]]), "cell B2 has no stored result"),
        ("a.db", b"SQLite format 3\0", "not UTF-8 text"),
        ("a.json", b'[{"sku": "A"}]', "jq -c"),
        ("a.json", b'{\n  "sku": "A"\n}', "jq -c"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_unreadable_file_is_refused_with_advice(name, content, message):
    with pytest.raises(UnreadableFile, match=message):
        table(content, name)


@pytest.mark.parametrize("name", ["a.csv", "a.ndjson"])
def test_an_empty_file_has_no_rows(name):
    assert outcome(b"", name) == []


def test_ndjson_goes_on_after_bad_lines():
    deep = ['{"a":' + "[" * depth + "]" * depth + "}" for depth in (100, 200_000)]
    lines = ['{"sku": "A"}', "", "{oops", "[1]", *deep, '{"sku": "B"}']
    rows = outcome(gzip.compress("\n".join(lines).encode("utf-8-sig")), "export")
    assert [number for number, _ in rows] == [1, 3, 4, 5, 6, 7]
    assert (rows[0][1], rows[-1][1]) == ("A", "B")
    assert all("not a usable JSON object" in error for _, error in rows[1:-1])


def test_parquet_keeps_types():
    at = pa.array([1_700_000_000_123_456_789], pa.timestamp("ns", "UTC"))
    nested = pa.ListArray.from_arrays([0, 1], pa.StructArray.from_arrays([at], ["at"]))
    found = table(
        parquet({"SKU": [7], "List Price": [Decimal("1.10")], "at": at, "n": [float("nan")], "in": nested}), "a"
    )
    time = datetime(2023, 11, 14, 22, 13, 20, 123456, UTC)
    assert found.total == 1
    assert [row.data for row in found.rows()] == [
        {"sku": 7, "list_price": Decimal("1.10"), "at": time, "n": None, "in": [{"at": time}]}
    ]


def test_a_parquet_row_that_python_cannot_hold_costs_only_itself():
    rows = outcome(parquet({"sku": ["A", "B", "C"], "day": pa.array([0, 2**30, 0], pa.date32())}))
    assert rows == [(1, "A"), (2, "The row has invalid text, or a date outside the years 1 to 9999."), (3, "C")]


def test_a_row_named_total_is_kept_unless_it_ends_the_table():
    assert outcome("sku,name,list_price\nTotal,,1\nTOTAL,Oil,\n") == [(2, "Total"), (3, "TOTAL")]
    assert outcome("name,sku,list_price\nTotal,12,\n") == [(2, "12")]


@pytest.mark.parametrize(
    "header", ["", "URL handle,Title,Option1 name,Option1 value,SKU,Price,Product image URL,Image position"]
)
def test_a_shopify_export_has_a_row_for_each_product_or_variant(header):
    header = header or SHOPIFY.partition("\n")[0]
    handle, _, _, option, sku, price, image, position = header.split(",")

    def rows(key):
        text = header + SHOPIFY[SHOPIFY.index("\n") :]
        return [row.data for row in table(text, columns=[key], required=[key]).rows()]

    shirt, mug = rows(handle)
    assert shirt["variants"] == [{option: "S", sku: "001", price: "10.00"}, {option: "M", sku: "002", price: "12.00"}]
    assert shirt["images"] == [{image: "front.jpg", position: "1"}, {image: "back.jpg", position: "2"}]
    assert (shirt["Title"], shirt[price], mug[price]) == ("Shirt", None, "5.00")
    assert [(row[sku], row["Title"], row[price]) for row in rows(sku)] == [
        ("001", "Shirt", "10.00"), ("002", "Shirt", "12.00"), ("M-1", "Mug", "5.00"),
    ]  # fmt: skip
