"""The files connector as a source, without a hub."""

import gzip
import os
import time
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import config
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.files import source
from crdtsync.hub.kit import codec
from tests.files.samples import SHOPIFY, workbook

HUB = """
[entities.product.fields]
title = "lww"
price = {{ type = "decimal" }}
stock = "ledger"

[systems.drop]
type = "files"
path = "in"
{system}

[[flows]]
system = "drop"
entity = "product"
direction = "in"
resource = "{resource}"
key = "sku"
{flow}
"""


class Drop:
    """A folder and its connector.  Positions pass through the hub's encoding."""

    def __init__(self, folder, flow="", system="settle = 0", resource="*"):
        self.folder = folder / "in"
        self.folder.mkdir(exist_ok=True)
        text = HUB.format(flow=flow, system=system, resource=resource)
        self.connector = new_connector(config.parse(text, folder / "hub.toml"), "drop")
        self.flow, self.position = self.connector.flows[0], {}

    def put(self, name, content, at=None):
        path = self.folder / name
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        if at is not None:
            os.utime(path, (at, at))

    def poll(self, pages=None):
        events = []
        for number, page in enumerate(self.connector.poll(self.position), 1):
            events += page.events
            self.position = self.position if page.position is None else codec.unpack(codec.pack(page.position))
            if number == pages:
                break
        return events

    def scan(self, position=None):
        return list(self.connector.scan(self.flow, codec.unpack(codec.pack(position))))


def keys(events):
    return [event.error or event.data["sku"] for event in events]


def scanned(pages):
    return keys(event for page in pages for event in page.events)


def numbered(first, last):
    return "sku,title\n" + "".join(f"{number},x\n" for number in range(first, last))


@pytest.fixture
def later(monkeypatch):
    """Moves the connector's wall clock to a number of seconds after the last change of a file."""

    class Clock:
        monotonic, now = time.monotonic, 0
        time = classmethod(lambda cls: cls.now)

        @classmethod
        def sleep(cls, seconds):
            cls.now += seconds + 0.001

    monkeypatch.setattr(source, "time", Clock)
    return lambda path, seconds: setattr(Clock, "now", path.stat().st_ctime + seconds)


def test_poll_reads_new_and_changed_files_oldest_first(tmp_path):
    drop = Drop(tmp_path)
    drop.put("old.csv", "sku\nO\n", at=50)
    drop.position = None
    assert drop.poll() == []
    drop.put("a.ndjson.gz", gzip.compress(b'{"sku": "N", "price": 0.12345678901234567890}'), at=300)
    drop.put("b.csv", "SKU;Title\nC;x\n", at=200)
    pq.write_table(pa.table({"sku": ["P"]}), drop.folder / "c.parquet")
    first = drop.poll()
    assert [event.data for event in first] == [
        {"sku": "C", "title": "x"},
        {"sku": "N", "price": Decimal("0.12345678901234567890")},
        {"sku": "P"},
    ]
    assert first[0].version < first[1].version < first[2].version
    assert (first[0].time, first[0].correlation) == (200, "b.csv:2")
    assert [page.position for page in drop.connector.poll(drop.position)] == [None]
    drop.put("b.csv", "sku\nrestored\n", at=100)
    (restored,) = drop.poll()
    assert restored.data == {"sku": "restored"} and restored.version > first[0].version


def test_a_file_dated_in_the_future_does_not_override_later_ones(tmp_path):
    drop = Drop(tmp_path)
    drop.put("a.csv", "sku\nA\n", at=time.time() + 10**6)
    assert drop.poll()[0].time <= time.time()


def test_temporary_and_hidden_files_are_ignored(tmp_path):
    drop = Drop(tmp_path, resource="day [1]")
    (drop.folder / "day [1]").mkdir()
    for name in ("a.csv", ".b.csv", "~$c.csv", "d.csv.part", "_SUCCESS"):
        drop.put(f"day [1]/{name}", f"sku\n{name}\n")
    assert keys(drop.poll()) == ["a.csv"]


@pytest.mark.long
def test_poll_and_scan_resume_inside_a_file_and_still_see_duplicates(tmp_path):
    drop = Drop(tmp_path)
    drop.put("a.csv", numbered(0, 10), at=1)
    drop.put("b.csv.gz", gzip.compress((numbered(10, 2500) + "10,again\n").encode()), at=2)
    pages = drop.scan()
    everything = scanned(pages)
    assert everything[:-1] == [str(number) for number in range(2500)]
    assert everything[-1].startswith("b.csv.gz, line 2492: The row has the same `sku` as line 2")
    assert {page.total for page in pages} == {2501}
    for index, page in enumerate(pages[1:], 2):
        assert scanned(pages[:index]) + scanned(drop.scan(page.position)) == everything
    head = keys(drop.poll(pages=1))
    assert len(head) < 2000 and head + keys(drop.poll()) == everything


def test_a_file_waits_until_it_has_settled_and_longer_if_its_last_line_is_open(tmp_path, later):
    drop, path = Drop(tmp_path, system="settle = 2"), tmp_path / "in/a.csv"
    drop.put("a.csv", "sku,price\nA,12", at=1)
    later(path, 9)
    assert drop.poll() == []
    drop.put("a.csv", "sku,price\nA,125\n", at=1)
    later(path, 1)
    assert drop.poll() == []
    later(path, 3)
    assert [event.data["price"] for event in drop.poll()] == ["125"]
    drop.put("a.csv", "sku,price\nB,1")
    later(path, 11)
    assert keys(drop.poll()) == ["B"]


def test_scan_waits_for_a_fresh_file(tmp_path, later):
    drop = Drop(tmp_path, system="settle = 2")
    drop.put("a.csv", "sku\nA\n")
    later(tmp_path / "in/a.csv", 0)
    assert scanned(drop.scan()) == ["A"]
    assert source.time.time() >= (tmp_path / "in/a.csv").stat().st_ctime + 2


def test_a_file_that_changes_during_a_read_is_read_again(tmp_path):
    drop = Drop(tmp_path)
    drop.put("a.csv", numbered(0, 1500))
    pages = drop.connector.poll({})
    drop.position = next(pages).position
    with (drop.folder / "a.csv").open("a") as file:
        file.write("1500,hal")
        file.flush()
        assert scanned(pages) == []
        file.write("f\n")
    events = drop.poll()
    assert len(events) == 1501 and events[-1].data["title"] == "half"


def test_a_marker_says_when_a_file_is_complete(tmp_path):
    drop = Drop(tmp_path, system='marker = ".done"')
    drop.put("a.csv", "sku\nA", at=10)
    drop.position = None
    assert drop.poll() == drop.poll() == scanned(drop.scan()) == []
    drop.put("a.csv.done", "ok", at=11)
    assert keys(drop.poll()) == ["A"]
    drop.put("a.csv", "sku\nB", at=20)
    assert drop.poll() == []
    drop.put("a.csv.done", "ok", at=21)
    assert keys(drop.poll()) == ["B"]


def test_errors_name_the_file_and_line_and_the_rest_goes_on(tmp_path):
    drop = Drop(tmp_path)
    drop.put("a.csv.gz", gzip.compress(numbered(0, 5000).encode())[:-100], at=1)
    drop.put(os.fsdecode(b"caf\xe9.csv"), "sku,title\nA\n,Total\nB,x\n", at=2)
    events = drop.poll()
    assert keys(events) == [
        "a.csv.gz: The gzip file is incomplete or damaged. Copy it again.",
        "caf\ufffd.csv, line 2: The row has 1 cell; the first row has 2.",
        "caf\ufffd.csv, line 3: The row has no value for `sku`.",
        "B",
    ]
    assert scanned(drop.scan()) == keys(events)
    assert drop.poll() == []


@pytest.mark.parametrize(
    ("flow", "titles"),
    [
        ("", ["one", "other", "error"]),
        ('duplicates = "first"', ["one", "other"]),
        ('duplicates = "last"', ["other", "two"]),
        ("where = \"title == 'two'\"", ["one", "other", "two"]),
    ],
)
def test_duplicate_keys(tmp_path, flow, titles):
    drop = Drop(tmp_path, flow)
    drop.put("a.csv", "sku,title\nA,one\nB,other\nA ,two\n")
    assert ["error" if event.error else event.data["title"] for event in drop.poll()] == titles


def test_movements_may_repeat_a_key_but_not_a_document(tmp_path):
    drop = Drop(tmp_path, 'movements = { field = "stock", document = "receipt" }')
    drop.put("a.csv", "Receipt,Id,Sku,Amount\n1,1,A,5\n2,1,A,6\n2,2,B,1\n")
    assert [key[:49] for key in keys(drop.poll())] == ["A", "A", "a.csv, line 4: The row has the same `receipt` as "]


def test_a_column_marks_deletions(tmp_path):
    drop = Drop(tmp_path, 'deleted_column = "gone"')
    drop.put("a.csv", "sku,Gone\nA,TRUE\nB,\nC,perhaps\n")
    gone, kept, unclear = drop.poll()
    assert (gone.deleted, kept.deleted, kept.data) == (True, False, {"sku": "B"})
    assert "line 4: `gone` must be true" in unclear.error


def test_the_decimal_mark_applies_to_numeric_fields_only(tmp_path):
    drop = Drop(tmp_path, 'decimal_mark = ","\nmap = { title = "name", price = "preis" }')
    drop.put("a.csv", "sku;name;Preis\nA;1,5;-1.234,50\nB;x;1\xa0234\nC;x;\nD;x;1.5\n")
    *good, bad = drop.poll()
    assert [(event.data["name"], event.data["preis"]) for event in good] == [
        ("1,5", "-1234.50"),
        ("x", "1234"),
        ("x", None),
    ]
    assert "line 5: `preis` is not a number" in bad.error


def test_numbers_are_read_as_their_file_writes_them(tmp_path):
    drop = Drop(tmp_path)
    drop.put("a.csv", "sku;price\nA;1.200\nB;0,5\n", at=1)
    drop.put("b.xlsx", workbook(Notes=[["x"]], Prices=[["SKU", "Price"], [7, 1.234]]), at=2)
    drop.put("c.csv", "sku;price\nA;1.200\n", at=3)
    *good, unclear = drop.poll()
    assert [event.data["price"] for event in good] == ["1200", "0.5", "1.234"]
    assert type(good[2].data["sku"]) is str
    assert "line 2: `price` is ambiguous" in unclear.error and "`decimal_mark`" in unclear.error


def test_the_variants_of_a_shopify_export_get_the_columns_of_their_product(tmp_path):
    drop = Drop(tmp_path)
    drop.put("a.csv", SHOPIFY.replace("Variant SKU", "SKU"))
    assert [(e.data["sku"], e.data["title"]) for e in drop.poll()] == [
        ("001", "Shirt"),
        ("002", "Shirt"),
        ("M-1", "Mug"),
    ]


def test_check(tmp_path):
    drop = Drop(tmp_path, 'map = { title = "name" }')

    def findings():
        return [(problem.message[:30], problem.warning) for problem in drop.connector.check()]

    assert findings() == [(f"No file matches * in {drop.folder}"[:30], True)]
    for header, expected in {
        "SKU,Name": [],
        "sku,label": [("a.csv has no column 'name', so", True)],
        "id,name": [("a.csv: The file has no column ", False)],
    }.items():
        drop.put("a.csv", header)
        assert findings() == expected
    drop.folder.rename(tmp_path / "away")
    assert findings() == [(f"The folder {drop.folder}"[:30], False)]
    with pytest.raises(Unavailable, match="does not exist"):
        drop.poll()


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"resource": "../*.csv"}, "under `path`"),
        ({"resource": ""}, "Set `resource`"),
        ({"flow": 'encoding = "klingon"'}, "Unknown `encoding`"),
        ({"flow": 'delimiter = "tab"'}, "one character"),
        ({"flow": 'mode = "full"'}, "does not apply"),
        ({"flow": 'columns = { a = "decimal(99,2)" }'}, "unknown type"),
        ({"flow": '[[flows]]\nsystem="drop"\nentity="b"\ndirection="in"\nresource="*"\n[entities.b]'}, "separately"),
    ],
)
def test_mistakes_in_the_hub_file(tmp_path, keys, message):
    with pytest.raises(ConfigError, match=rf"hub.toml:\d+: .*{message}"):
        Drop(tmp_path, **keys)


def test_rows_that_a_stray_quote_swallows_are_logged(tmp_path, caplog):
    drop = Drop(tmp_path)
    drop.put("a.csv", 'sku,title\nA,"Lamp\nB,Desk\nC,Pipe 3"\n')
    list(drop.connector.poll({}))
    assert "a.csv, line 2: a quoted cell runs to line 4" in caplog.text


def test_a_file_in_another_encoding_gives_no_rows_until_the_flow_names_it(tmp_path):
    drop = Drop(tmp_path)
    drop.put("towns.csv", "sku,title\nA,Praha\nB,Plzeň\n".encode("cp1250"))
    (letter,) = drop.poll()
    assert "towns.csv: Line 3 is not UTF-8" in letter.error and "`encoding`" in letter.error
    named = Drop(tmp_path, 'encoding = "windows-1250"')
    events = [event for page in named.connector.scan(named.flow, None) for event in page.events]
    assert [event.data["title"] for event in events] == ["Praha", "Plzeň"]
