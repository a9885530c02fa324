"""The files connector in a running hub."""

import csv
import io
import re
import sqlite3
from contextlib import closing, contextmanager
from decimal import Decimal
from pathlib import Path

import pyarrow.parquet as pq
import pytest

from crdtsync.hub.kit import codec
from crdtsync.hub.store import state
from crdtsync.testing.connectors import SinkContract, SourceContract
from tests.hub.contract import ENTITY, SECONDS, items
from tests.system.integration.waiting import until

ROOT = Path(__file__).parents[3]
PAGE = (ROOT / "docs/reference/connectors/files.md").read_text()
QUERY = re.search(r"```sql\n(.*?)```", PAGE, re.S)[1]
SYSTEM = """
[systems.disk]
type = "files"
path = "."
settle = 0
poll_interval = "50ms"

[[flows]]
system = "disk"
entity = "item"
key = "sku"
"""


def current(folder, *names):
    """{key: values}, by the documented query."""
    names = ["_key", "_version", "_batch", "_deleted", *names]
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute(f"CREATE TABLE changes ({', '.join(names)})")
        for path in folder.glob("*.parquet"):
            with path.open("rb") as file:  # given a path, pyarrow opens it twice, and it may be replaced in between
                table = pq.read_table(file)
            for row in table.to_pylist():
                values = [str(value) if isinstance(value, Decimal) else value for value in map(row.get, names)]
                database.execute(f"INSERT INTO changes VALUES ({', '.join('?' * len(names))})", values)
        rows = database.execute(QUERY).fetchall()
    assert len({row[0] for row in rows}) == len(rows)
    return {row[0]: row[4:-1] for row in rows}


def deliver(path, text):
    path.with_suffix(".tmp").write_text(text)
    path.with_suffix(".tmp").replace(path)


@contextmanager
def replaced_by_a_file(folder):
    away = folder.rename(folder.with_name("away"))
    folder.touch()
    yield
    folder.unlink()
    away.rename(folder)


class Target:
    refused, takes_nulls = ("x", 2**70), True

    def __init__(self, folder, mode="incremental"):
        self.folder = folder / "item"
        self.toml = SYSTEM + f'direction = "out"\nevery = "50ms"\nmode = "{mode}"\nbackoff_max = "100ms"\n'

    def read(self):
        return current(self.folder, "title", "quantity")

    def outage(self):
        return replaced_by_a_file(self.folder)


class Origin:
    """One CSV file that is exported again after every change."""

    toml = SYSTEM + 'direction = "in"\nresource = "*.csv"\ndeleted_column = "gone"\n'

    def __init__(self, folder):
        self.path, self.rows = folder / "items.csv", {}

    def put(self, key, title, quantity, gone=""):
        self.rows[key] = [key, title, quantity, gone]
        text = io.StringIO()
        csv.writer(text).writerows([["SKU", "Title", "Quantity", "Gone"], *self.rows.values()])
        deliver(self.path, text.getvalue())

    def empty(self, key):
        self.put(key, "", 3)

    def delete(self, key):
        self.put(key, "", "", "yes")

    def put_unreadable(self):
        deliver(self.path.with_name("other.csv"), "a column,but no key\n1,2\n")

    def outage(self):
        return replaced_by_a_file(self.path.parent)


class TestSink(SinkContract):
    @pytest.fixture(params=["incremental", "full"])
    def target(self, request, tmp_path):
        return Target(tmp_path, request.param)


class TestSource(SourceContract):
    @pytest.fixture
    def origin(self, tmp_path):
        (tmp_path / "inbox").mkdir()
        origin = Origin(tmp_path / "inbox")
        origin.toml = origin.toml.replace('path = "."', 'path = "inbox"')
        return origin


def test_the_documented_hub_turns_csv_into_parquet(hub, tmp_path):
    (tmp_path / "inbox").mkdir()
    deliver(tmp_path / "inbox/products.csv", "SKU,Name,Price\nA-1,Widget,19.90\n")
    text = re.search(r"```toml\n(.*?)```", PAGE, re.S)[1]
    hub(re.sub(r'"\d+s"', '"50ms"', text).replace('path = "."', 'path = "."\nsettle = "50ms"'))
    expected = {"A-1": ("Widget", "19.900000000")}
    until(lambda: current(tmp_path / "lake/products", "title", "price") == expected, SECONDS)


def test_the_spark_example_uses_the_documented_query():
    assert " ".join(QUERY.split()) in " ".join((ROOT / "examples/spark_parquet.py").read_text().split())


def test_the_newest_file_wins_and_bad_rows_can_be_found(hub, tmp_path):
    deliver(tmp_path / "b.csv", "sku,title,quantity\nA,old,1\nB,old,1\n")
    deliver(tmp_path / "c.csv", "sku,title,quantity\nA,new,2\nA,twice,3\nC,x,many\nD,x,4\n")
    node = hub(ENTITY + Origin.toml).node
    until(lambda: items(node) == {"A": ("new", 2), "B": ("old", 1), "D": ("x", 4)}, SECONDS)
    letters = {letter["correlation"]: letter["reason"] for letter in dead_letters(node)}
    assert letters.keys() == {"c.csv:3", "c.csv:4"}
    assert "c.csv, line 3: The row has the same `sku` as line 2" in letters["c.csv:3"]
    deliver(tmp_path / "a.csv", "sku,quantity\nB,5\n")
    until(lambda: items(node)["B"] == ("old", 5), SECONDS)


def test_nothing_is_lost_while_the_output_is_unavailable(hub, tmp_path, caplog):
    target = Target(tmp_path)
    target.folder.touch()
    node = hub(ENTITY + target.toml + 'breaker_pause = "100ms"').node
    node.update_many({f"item:K{n}": {"title": "x", "quantity": n} for n in range(20)})
    until(lambda: "Cannot use" in caplog.text, SECONDS)
    target.folder.unlink()
    until(lambda: target.read() == {f"K{n}": ("x", n) for n in range(20)}, SECONDS)


def dead_letters(node):
    return [codec.unpack(item.value) for item in node.items(state.DEAD_LETTERS)]
