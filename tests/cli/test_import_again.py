"""A file's amounts are added to its counters once, however often and wherever the file is imported."""

import gzip
import io
import json
import sys
from decimal import Decimal

import pytest

import crdtsync
from crdtsync.cli.commands.import_ import lines_of
from crdtsync.datatypes import import_receipts
from crdtsync.datatypes.registry import everything_under
from crdtsync.errors import FileInUse, InvalidValue
from crdtsync.files.dump import importer, receipts
from crdtsync.files.dump.checkpoint import ImportPosition
from crdtsync.node.light import upkeep
from crdtsync.rows import values
from crdtsync.service import consumers
from tests.cli.running import PATIENCE, call
from tests.cli.test_import_export import UnseekableFile, lose_second_reply, source_of


class Stock:
    """Imports tables into a node, in batches of two rows."""

    def __init__(self, node, address, folder):
        self.node, self.address, self.folder = node, address, folder

    def load(self, amounts, *options, name="Bolt", file="stock.csv"):
        text = "sku,name,n\n" + "".join(f"k{row},{name},{amount}\n" for row, amount in enumerate(amounts))
        (self.folder / file).write_bytes((gzip.compress if file.endswith(".gz") else bytes)(text.encode()))
        return self.run("import", str(self.folder / file), "--key-column=sku", "--type=n=counter", *options)

    def run(self, *arguments):
        return call(*arguments, "--node", self.address)

    def levels(self, prefix="k"):
        return [item.value["n"] for item in self.node.items(prefix)]

    def interrupt(self, amounts, *options):
        with pytest.MonkeyPatch.context() as patch:
            lose_second_reply(patch)
            assert self.load(amounts, *options).code != 0


@pytest.fixture
def stock(tmp_path, monkeypatch):
    monkeypatch.setattr(importer, "BATCH_OBJECTS", 4)
    with crdtsync.open(None, listen="127.0.0.1:0") as node, crdtsync.serve(node) as server:
        yield Stock(node, server.address, tmp_path)


SEVEN = [1, 2, 3, 4, 5, 6, 7]


@pytest.mark.parametrize("amounts", [[5], SEVEN])
def test_a_second_import_is_refused_and_its_advice_works(stock, amounts):
    assert stock.load(amounts).code == 0
    for done in (
        stock.load(amounts),
        stock.load(amounts, "--resume", str(stock.folder / "position")),
        stock.load(amounts, name="Nut", file="corrected.csv.gz"),
        stock.load([*amounts, 9]),
    ):
        assert done.code == 5 and "--repeated add" in done.err
    assert stock.levels() == amounts and stock.node.get("k0")["name"] == "Bolt"
    assert stock.load([*amounts, 9], "--repeated=skip", name="Nut").code == 0
    assert stock.levels() == [*amounts, 9] and stock.node.get("k0")["name"] == "Nut"
    assert stock.load([*amounts, 9], "--repeated=add").code == 0 and stock.load([*amounts, 9]).code == 5
    assert stock.levels() == [2 * amount for amount in (*amounts, 9)]


def test_other_amounts_and_other_keys_are_added(stock):
    assert [stock.load(amounts).code for amounts in ([0, 0, 1, 2], [0, 0, 1, 3])] == [0, 0]
    assert stock.load([0, 0, 1, 2], "--key-prefix=other:").code == 0
    assert (stock.levels(), stock.levels("other:")) == ([0, 0, 2, 5], [0, 0, 1, 2])


def test_a_receipt_is_no_key_and_outlasts_the_sweep_of_uploads(stock, monkeypatch):
    monkeypatch.setattr(upkeep, "RECEIPT_MS", -1000)
    assert stock.load(SEVEN).code == 0
    keys = [f"k{row}" for row in range(7)]
    assert list(stock.node.keys()) == keys
    sweep = upkeep.UploadUpkeep(stock.node.local, None)
    bucket = stock.node.local.store.core.named["default"]
    assert sweep.needed(bucket)
    sweep.run(bucket)
    assert stock.load(SEVEN).code == 5


@pytest.mark.parametrize("file", ["stock.csv", "stock.csv.gz"])
@pytest.mark.parametrize("amounts", [[5, 6], SEVEN])
def test_a_file_is_imported_anew_once_all_its_counters_are_deleted(stock, amounts, file):
    assert stock.load(amounts, file=file).code == 0
    for row in range(len(amounts) - 1):
        stock.node.delete(f"k{row}")
    assert stock.load(amounts, file=file).code == 5 and stock.levels() == amounts[-1:]
    stock.node.delete_prefix("k")
    done = stock.load(amounts, "--resume", str(stock.folder / "position"), file=file)
    assert done.code == 0 and f"{len(amounts)} written" in done.err
    assert stock.load(amounts, file=file).code == 5 and stock.levels() == amounts


@pytest.mark.parametrize("state", [None, [1, b""], [-1, b"", True], [1, bytes(33), True]])
def test_a_malformed_receipt_is_refused(stock, state):
    arguments = [values.encode(each) for each in (b"id", [0, b"", False], state)]
    with crdtsync.connect(stock.address) as client, pytest.raises(InvalidValue, match="receipt"):
        client.bucket("default").write(import_receipts.REPLACE, everything_under("k"), arguments)


def test_a_node_without_receipts_is_refused_before_any_amount(stock, monkeypatch):
    monkeypatch.delitem(consumers.SYSTEM_VERBS, import_receipts.FIND.name)
    assert "Upgrade that node" in stock.load(SEVEN).err and stock.levels() == []


@pytest.mark.parametrize("kind", sorted(receipts.COUNTER_TYPES))
def test_every_counter_type_is_protected_in_a_pipe(stock, monkeypatch, kind):
    value = {"decimalcounter": [{"$decimal": "5"}], "boundedcounter": [5]}.get(kind, 5)
    line = json.dumps({"key": "k", "type": kind, "value": value}).encode()
    for code in (0, 5):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(UnseekableFile(line)))
        assert stock.run("import", "-").code == code
    assert getattr(stock.node, kind)("k").value == Decimal(5)
    stock.node.delete("k")
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(UnseekableFile(line)))
    assert stock.run("import", "-").code == 0 and getattr(stock.node, kind)("k").value == Decimal(5)


def test_an_interrupted_import_is_finished_at_another_node_and_only_once(stock):
    resume = ("--resume", str(stock.folder / "position"))
    stock.interrupt(SEVEN, *resume)
    assert stock.levels() == SEVEN[:4]
    with crdtsync.open(None, listen="127.0.0.1:0", join=[stock.node.address]) as node, crdtsync.serve(node) as server:
        node.wait_for(stock.node.token(), PATIENCE)
        other = Stock(node, server.address, stock.folder)
        assert [other.load(SEVEN).code for _ in range(2)] == [0, 5]
        stock.node.wait_for(node.token(), PATIENCE)
    assert (stock.load(SEVEN, *resume).code, stock.load(SEVEN).code) == (0, 5)
    assert stock.levels() == SEVEN


def test_an_interrupted_repetition_is_finished(stock):
    stock.load(SEVEN)
    stock.interrupt(SEVEN, "--repeated=add")
    assert stock.load(SEVEN, "--repeated=add").code == 0
    assert stock.levels() == [2 * amount for amount in SEVEN]


@pytest.mark.parametrize("other", [[1, 2, 9, 4, 5], [1, 2, 3]])
def test_another_file_does_not_continue_an_interrupted_import(stock, other):
    stock.interrupt(SEVEN)
    done = stock.load(other)
    assert done.code == 5 and "it differs" in done.err and stock.levels() == SEVEN[:4]
    assert "--repeated restart" in done.err and stock.load(other, "--repeated=restart").code == 0
    assert sum(stock.levels()) == 10 + sum(other)


def test_an_interrupted_import_is_not_continued_after_its_counters_were_deleted(stock):
    stock.interrupt(SEVEN)
    stock.node.delete_prefix("k")
    assert stock.load(SEVEN).code == 0
    assert stock.levels() == SEVEN


@pytest.mark.parametrize("is_ahead", [False, True])
def test_a_position_of_an_earlier_release_goes_on_unless_its_run_was_ahead_of_it(stock, is_ahead):
    position = stock.folder / "position"
    assert stock.load([1, 2], "--resume", str(position)).code == 0
    saved = json.loads(position.read_text())
    del saved["receipt"], saved["tally"]
    position.write_text(json.dumps(saved | {"id": "import-1", "batch": 1}))
    if is_ahead:
        with stock.node.batch(request_id="import-1-1-0"):
            stock.node.map("k2").pncounter("n").increment(3)
    assert stock.load([1, 2, 3], "--resume", str(position)).code == (2 if is_ahead else 0)
    assert stock.levels() == [1, 2, 3]


def test_of_two_runs_at_once_one_stops(stock):
    text = "".join(f'{{"key":"k","type":"gcounter","value":{10**each}}}\n' for each in range(6)).encode()

    def run(client, on_progress):
        position = ImportPosition(client.name, "default", batch_objects=2, batch_bytes=2**20)
        importer.Importer(client, position, lambda _: None, on_progress).run(lines_of(source_of(text)))

    with crdtsync.connect(stock.address) as client, pytest.raises(FileInUse, match="Another import"):
        run(client, lambda *_: run(client, lambda *_: None))
    assert stock.node.gcounter("k").value == 111_111
