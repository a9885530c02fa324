"""A file's amounts are added to its counters once, however often and wherever the file is imported."""

import gzip
import io
import json
import sys
from decimal import Decimal

import pytest

import crdtsync
from crdtsync.cli.commands.import_ import lines_of
from crdtsync.errors import FileInUse
from crdtsync.files.dump import importer, receipts
from crdtsync.files.dump.checkpoint import ImportPosition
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
    assert stock.run("export", "--to", str(stock.folder / "all")).code == 0
    assert receipts.PREFIX not in (stock.folder / "all").read_text()


@pytest.mark.parametrize("kind", sorted(receipts.COUNTER_TYPES))
def test_every_counter_type_is_protected_in_a_pipe(stock, monkeypatch, kind):
    value = {"decimalcounter": [{"$decimal": "5"}], "boundedcounter": [5]}.get(kind, 5)
    line = json.dumps({"key": "k", "type": kind, "value": value}).encode()
    for code in (0, 5):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(UnseekableFile(line)))
        assert stock.run("import", "-").code == code
    assert getattr(stock.node, kind)("k").value == Decimal(5)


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
    assert stock.run("delete", done.err.split("'")[-2]).code == 0 and stock.load(other).code == 0
    assert sum(stock.levels()) == 10 + sum(other)


def test_an_interrupted_import_is_not_continued_after_its_counters_were_deleted(stock):
    stock.interrupt(SEVEN)
    stock.node.delete_prefix("k")
    assert (stock.load(SEVEN).code, stock.load(SEVEN, "--repeated=add").code) == (5, 0)
    assert stock.levels() == SEVEN


@pytest.mark.parametrize("is_ahead", [False, True])
def test_a_position_of_an_earlier_release_goes_on_unless_its_run_was_ahead_of_it(stock, is_ahead):
    position = stock.folder / "position"
    assert stock.load([1, 2], "--resume", str(position)).code == 0
    stock.node.delete_prefix(receipts.PREFIX)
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
