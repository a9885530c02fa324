"""Tables with one row per key, through `import --key-column` and back through `export --key-column`."""

from __future__ import annotations

import csv
import gzip
import io
import json
import os
import sys
from collections.abc import Iterator
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import openpyxl
import pytest

import crdtsync
from crdtsync.files.dump import importer
from tests.cli.conftest import Run
from tests.cli.running import Done, Process, command
from tests.cli.test_import_export import lose_second_reply
from tests.files.samples import SHOPIFY, WOOCOMMERCE, parquet, workbook

pytestmark = pytest.mark.long

KEY = ("--key-column", "sku")


class Store:
    """Imports files into the test's bucket, and reads it."""

    def __init__(self, run: Run, client: Any, folder: Path) -> None:
        self.run, self.client, self.folder = run, client, folder
        self.bucket = client.bucket(os.environ["CRDTSYNC_BUCKET"])

    def load(self, content: str | bytes, *options: str, name: str = "t.csv") -> Done:
        (self.folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return self.run("import", str(self.folder / name), *options)

    def data(self, suffix: str = "") -> dict[str, Any]:
        return {item.key: item.value for item in self.client.bucket(self.bucket.name + suffix).items()}


@pytest.fixture
def store(run: Run, served: Process, tmp_path: Path) -> Iterator[Store]:
    with crdtsync.connect(served.addresses["clients"]) as client:
        yield Store(run, client, tmp_path)


CLEAN = "sku,name,price,stock,added\n007,Café,1234.50,1200,2026-02-01\nB,Bolt,0.99,3,2026-01-31\n"
GERMAN = (
    "Bestand;;\r\n\r\nSKU ;name ;Price;STOCK;Added\r\n007 ;Café;1.234,50 €;1.200;01.02.2026\r\nB;Bolt;0,99;3;31.01.2026"
)
AMERICAN = 'sku,name,price,stock,added\n007,Café,"$1,234.50","1,200",2/1/2026\nB,Bolt,.99,3.0,1/31/2026\nTotal,,9,9,\n'
COLUMNS = {
    "sku": ["007", "B"], "name": ["Café", "Bolt"], "price": [1234.5, 0.99], "stock": [1200.0, 3.0],
    "added": [datetime(2026, 2, 1), datetime(2026, 1, 31)],
}  # fmt: skip
ROWS = list(zip(*COLUMNS.values(), strict=True))
SAVED = {
    "clean.csv": CLEAN,
    "german.csv": GERMAN.encode("utf-8-sig"),
    "american.csv.gz": gzip.compress(AMERICAN.encode()),
    "unicode.txt": CLEAN.replace(",", "\t").encode(),
    "book.xlsx": workbook(Notes=[["See Stock"]], Stock=[["March"], [], list(COLUMNS), *ROWS]),
    "frame.parquet": parquet({**COLUMNS, "__index_level_0__": [4, 9]}),
    "records.ndjson": "".join(json.dumps(dict(zip(COLUMNS, row, strict=True)), default=str) + "\n" for row in ROWS),
}
TYPES = ("--type", "price=decimal", "--type", "stock=counter", "--type", "added=date")


@pytest.mark.parametrize("name", SAVED)
def test_every_way_to_save_a_table_imports_the_same_data(store: Store, name: str) -> None:
    done = store.load(SAVED[name], *KEY, *TYPES, name=name)
    assert done.code == 0 and "2 written" in done.err, done.err
    store.bucket.map("007").pncounter("stock").decrement(200)
    assert store.data() == {
        "007": {"name": "Café", "price": Decimal("1234.50"), "stock": 1000, "added": date(2026, 2, 1)},
        "B": {"name": "Bolt", "price": Decimal("0.99"), "stock": 3, "added": date(2026, 1, 31)},
    }


@pytest.mark.parametrize(
    ("text", "options", "message", "remedy", "expected"),
    [
        ("sku,a,b\nA,1,2\nA,3,\n", (), "is also on line 2", "--duplicates=first", {"a": "1", "b": "2"}),
        ("sku,a,b\nA,1,2\nA,3,\n", (), "line 3: The key 'A' is also on line 2", "--duplicates=last", {"a": "3"}),
        ("sku,a\nA,1\nA,1\n", ("--type=a=counter",), "also on line 2", "--duplicates=merge", {"a": 2}),
        ("sku;a\nA;1.200\n", ("--type=a=float",), "line 2: The value '1.200'", "--decimal-mark=,", {"a": 1200.0}),
        ("sku,a\nA,1/2/2026\n", ("--type=a=date",), "line 2: The value", "--date-order=dmy", {"a": date(2026, 2, 1)}),
        ("sku,a\nA,1\n,2\n", (), "line 3: The row has no key", "--skip-keyless", {"a": "1"}),
        ("sku,a\nA,Молоко\n".encode("cp1251"), (), "Line 2 is not UTF-8", "--encoding=cp1251", {"a": "Молоко"}),
        (workbook(X=[["sku", "a"], ["A", 1]], Y=[["sku", "a"], ["A", 2]]), (), "'X', 'Y'", "--sheet=y", {"a": "2"}),
    ],
    ids=range(8),
)  # fmt: skip
def test_an_ambiguous_table_names_the_option_that_settles_it(
    store: Store, text: str | bytes, options: tuple[str, ...], message: str, remedy: str, expected: Any
) -> None:
    done = store.load(text, *KEY, *options)
    assert done.code == 5 and message in done.err and remedy.partition("=")[0] in done.err, done.err
    assert store.data() == {}
    assert store.load(text, *KEY, *options, remedy).code == 0
    assert store.data() == {"A": expected}


def test_a_mistake_anywhere_in_a_table_writes_nothing(store: Store) -> None:
    rows = "".join(f"{number},1\n" for number in range(2 * importer.BATCH_OBJECTS))
    done = store.load(f"sku,n\n{rows}last,n/a\n", *KEY, "--type=n=counter")
    assert done.code == 5 and "line 1002: The value 'n/a' in column n" in done.err and store.data() == {}
    assert "no column m; it has sku, n" in store.load("sku,n\n", *KEY, "--type=m=text").err
    assert store.load("sku,n\n", *KEY, "--type=n=money").code == store.load("sku,n\n", "--type=n=text").code == 2


def test_the_summary_accounts_for_every_row(store: Store) -> None:
    done = store.load("Stock\n,sku,name\n0,A,x\n1,B,\n\n2,A,x\n", *KEY)
    assert done.err.splitlines()[1:] == [
        "5 rows read, 1 written, 4 skipped.",
        "  Skipped, above the header: 1, the first on line 1.",
        "  Skipped, nothing but a key: 1, the first on line 4.",
        "  Skipped, blank: 1, the first on line 5.",
        "  Skipped, a copy of an earlier row: 1, the first on line 6.",
        "Column 1 has no name and was left out.",
    ]


def test_numbers_that_do_not_read_back_as_typed_get_a_warning(store: Store) -> None:
    cells = "a,lwwregister,1.10\nb,lwwregister,1E5\nc,lwwregister,90210\nd,lwwregister,01234\ne,pncounter,12.0\n"
    done = store.load("Key,Type,Value\n" + cells)
    assert store.data() == {"a": 1.1, "b": 1e5, "c": 90210, "d": "01234", "e": 12}
    assert done.err.count("Warning") == 2 and "line 3: 1E5 is stored as the number 100000.0" in done.err


def test_shop_exports(store: Store) -> None:
    assert store.load(SHOPIFY, "--key-column=handle", "--type=Variant Price=decimal").code == 0
    shirt = store.data()["shirt"]
    assert [variant["Variant Price"] for variant in shirt["variants"]] == [Decimal("10.00"), Decimal("12.00")]
    assert shirt["Title"] == "Shirt" and "Variant Price" not in shirt and len(shirt["images"]) == 2
    assert "has an ID" in store.load(WOOCOMMERCE, "--key-column=SKU").err
    assert store.load(WOOCOMMERCE, "--key-column=ID", "--type=Stock=counter").code == 0
    assert [store.data()[key].get("Stock") for key in "123"] == [9, None, -2]


TEXTS = ["=1+1", "@SUM(A1)", "-2+3", "+1", " pad ", "'=x", "007", "-5", "a\r\nb", "\x01_x0041_", "TRUE", "#N/A"]


@pytest.mark.parametrize("form", ["csv", "tsv.gz", "xlsx", "parquet", "ndjson"])
def test_a_wide_export_imports_back_unchanged(store: Store, form: str) -> None:
    with store.bucket.batch():
        for number, text in enumerate(TEXTS):
            product = store.bucket.map(f"p:{text}")
            product.update({"=name": text, "price": Decimal("1.50"), "day": date(2026, 1, 31), "ratio": 0.1 + 0.2})
            product.update({"mixed": [1, "", "12", [b"x"]][number % 4], "big": 2**60, "ok": number > 3})
            product.update({"at": datetime(2026, 1, 31, 9, 30, tzinfo=UTC), "weight": 1.234})
            product.pncounter("stock").increment(number + 1)
            product.orset("tags").update(["a", text])
    file, key = str(store.folder / f"out.{form}"), ("--key-column", "sku", "--key-prefix", "p:")
    done = store.run("export", "--to", file, *key)
    assert done.code == 0, done.err
    types = done.err.partition("pass: ")[2].splitlines()[0].split()
    again = store.run("import", file, *key, *types, "--bucket", store.bucket.name + "-copy")
    assert again.code == 0, again.err
    assert store.data("-copy") == store.data()


@pytest.mark.parametrize("options", [(), KEY])
def test_exported_text_is_never_a_formula(store: Store, options: tuple[str, ...]) -> None:
    for text in TEXTS[:4]:
        store.bucket.map(text).update({text: text})
    for form in ("csv", "xlsx"):
        assert store.run("export", "--to", str(store.folder / f"out.{form}"), *options).code == 0
    cells = [cell for row in csv.reader(io.StringIO((store.folder / "out.csv").read_text())) for cell in row]
    assert len(cells) >= 20 and not [cell for cell in cells if cell.startswith(tuple("=+-@"))]
    sheet = openpyxl.load_workbook(store.folder / "out.xlsx").active
    assert {cell.data_type for row in sheet for cell in row if cell.value} == {"s"}


def test_a_wide_export_refuses_what_it_cannot_hold(store: Store) -> None:
    store.bucket.map("a").map("b").flag("c").enable()
    done = store.run("export", "--to", str(store.folder / "out.csv"), *KEY)
    assert done.code == 5 and "'a/b/c'" in done.err and not list(store.folder.iterdir())


@pytest.mark.parametrize("name", ["old.xlsx", "old.parquet", "old.csv.gz"])
def test_ndjson_under_another_extension_still_imports(store: Store, name: str) -> None:
    assert store.load('{"key":"a","type":"lwwregister","value":" =1 "}\n', name=name).code == 0
    assert store.load("key,field,type,value\r\n b ,,lwwregister,'=1 \r\n").code == 0
    assert store.data() == {"a": " =1 ", " b ": "'=1 "}


@pytest.mark.parametrize("name", ["t.csv", "t.csv.gz", "t.xlsx", "t.parquet"])
def test_an_interrupted_table_resumes_exactly(store: Store, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    def saved(count: int) -> bytes:
        keys = [f"é{number}" for number in range(count)]
        text = "sku,n\r\n" + "".join(f"{key},1\r\n" for key in keys)
        return {
            "t.csv": text.encode("cp1252"), "t.csv.gz": gzip.compress(text.encode("utf-16")),
            "t.xlsx": workbook(A=[["sku", "n"], *([key, 1] for key in keys)]),
            "t.parquet": parquet({"sku": keys, "n": [1] * count}),
        }[name]  # fmt: skip

    content = saved(8)
    encoding = {"t.csv": ["--encoding=cp1252"], "t.csv.gz": ["--encoding=utf-16"]}.get(name, [])
    options = (*KEY, "--type=n=counter", "--resume", str(store.folder / "position"), *encoding)
    monkeypatch.setattr(importer, "BATCH_OBJECTS", 3)
    with monkeypatch.context() as patch:
        lose_second_reply(patch)
        assert store.load(content, *options, name=name).code != 0 and len(store.data()) == 6
    assert store.load(content, *options, "--duplicates=merge", name=name).code == 5
    assert "5 rows read" in store.load(content, *options, name=name).err
    assert list(store.data().values()) == [{"n": 1}] * 8
    assert store.load(saved(9), *options, name=name).code == (0 if "csv" in name else 5)
    assert list(store.data().values()) == [{"n": 1}] * (9 if "csv" in name else 8)


def test_a_table_from_a_pipe(store: Store) -> None:
    variables = {name: os.environ[name] for name in ("CRDTSYNC_NODE", "CRDTSYNC_BUCKET")}
    assert command("import", "-", *KEY, stdin="Title\nSKU;a\nA;1\n", **variables).code == 0
    assert store.data() == {"A": {"a": "1"}}


def test_a_missing_library_names_its_extra(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "crdtsync.files.xlsx", raising=False)
    monkeypatch.setitem(sys.modules, "openpyxl", None)
    assert "crdtsync[xlsx]" in store.load(SAVED["book.xlsx"], *KEY, name="t.xlsx").err
    assert "crdtsync[xlsx]" in store.run("export", "--to", str(store.folder / "out.xlsx")).err


def test_rows_that_a_stray_quote_swallows_get_a_warning(store: Store) -> None:
    done = store.load('sku,name,stock\nA,"Lamp,1\nB,Desk,2\nC,Pipe 3",3\nD,Cup,4\n', *KEY)
    assert done.err.count("Warning: line 2: a quoted cell runs to line 4") == 1
    assert list(store.data()) == ["A", "D"]
