"""`hub init --counters`, and what `hub init` says about counters without it."""

import tomllib

import pytest

from tests.cli.running import call
from tests.hub.whole_databases.databases import SQLite, init

COUNTER = {"merge": "sum"}
TABLES = (
    "CREATE TABLE account (id INTEGER PRIMARY KEY, name TEXT, balance DECIMAL(10, 2), rebalance TEXT)",
    """CREATE TABLE stock (
        id INTEGER PRIMARY KEY, account INTEGER REFERENCES account, quantity INTEGER, min_quantity INTEGER,
        twice INTEGER GENERATED ALWAYS AS (2 * quantity) STORED
    )""",
    "CREATE TABLE history (quantity INTEGER)",
)


@pytest.fixture
def east(tmp_path):
    database = SQLite(tmp_path / "east.db")
    database.run(*TABLES)
    return database


@pytest.fixture
def west(tmp_path):
    return SQLite(tmp_path / "west.db")


def counters(folder):
    entities = tomllib.loads((folder / "hub.toml").read_text())["entities"]
    fields = {f"{name}.{key}": keys for name, each in entities.items() for key, keys in each.get("fields", {}).items()}
    return {name: keys for name, keys in fields.items() if "merge" in keys}


def edit(folder, *options):
    return call("hub", "init", str(folder / "hub.toml"), *options)


@pytest.mark.parametrize("direction", ["--two-way", "--one-way"])
def test_patterns_declare_counters(tmp_path, east, west, direction):
    done = init(tmp_path, east, west, options=[direction, "--counters", "stock.quantity, *.*balance"])
    assert done.code == 0 and ": error: " not in done.err, done.err
    assert counters(tmp_path) == {"stock.quantity": COUNTER, "account.balance": COUNTER | {"type": "decimal"}}
    assert "account.rebalance is no counter, since its type is TEXT" in done.err


@pytest.mark.parametrize(
    ("pattern", "message"),
    [
        ("stock.quantty", "no column that matches stock.quantty. These could be counters: stock.quantity"),
        ("*.nothing", "no column that matches *.nothing"),
        ("quantity", "takes TABLE.COLUMN"),
        ("", "takes TABLE.COLUMN"),
        ("*.name", "its type is TEXT, which is no number"),
        ("stock.id", "part of a key"),
        ("stock.account", "refers to another row"),
        ("stock.twice", "generates its values"),
        ("history.quantity", "history has no key"),
    ],
)
def test_a_wrong_column_writes_no_file(tmp_path, east, west, pattern, message):
    done = init(tmp_path, east, west, options=["--two-way", "--counters", "*.balance", "--counters", pattern])
    assert done.code != 0 and message in done.err, done.err
    assert not (tmp_path / "hub.toml").exists()


def test_a_target_must_be_able_to_add(tmp_path, east, west):
    west.run("CREATE TABLE stock (id INTEGER PRIMARY KEY, quantity TEXT)")
    done = init(tmp_path, east, west, options=["--two-way", "--counters", "stock.quantity"])
    assert done.code != 0 and "its type is TEXT in west" in done.err, done.err


def test_likely_counters_are_named_but_not_written(tmp_path, east, west):
    done = init(tmp_path, east, west, options=["--two-way"])
    assert "may be counters: account.balance, stock.quantity. " in done.err
    assert counters(tmp_path) == {}
    assert "may be counters" not in init(tmp_path, east, west, options=["--force"]).err


def test_an_existing_file_gains_counters_tables_and_databases(tmp_path, east, west):
    init(tmp_path, east, west, options=["--two-way", "--tables", "account"])
    before = (tmp_path / "hub.toml").read_text()
    assert "--tables adds one" in edit(tmp_path, "--counters", "*.balance,stock.quantity").err
    assert (tmp_path / "hub.toml").read_text() == before

    assert 'fields.balance.merge = "sum"' in edit(tmp_path, "--counters", "*.balance").err
    assert "nothing to change" in edit(tmp_path, "--counters", "*.balance").err
    third = ["--to", SQLite(tmp_path / "north.db").url, "--two-way"]
    done = edit(tmp_path, *third, "--tables", "stock", "--counters", "stock.quantity")
    assert done.code == 0 and ": error: " not in done.err, done.err
    assert counters(tmp_path) == {"stock.quantity": COUNTER, "account.balance": COUNTER | {"type": "decimal"}}


@pytest.mark.parametrize("policy", ['"lww"', '{ merge = "rank", order = ["east"] }'])
def test_an_earlier_policy_is_replaced(tmp_path, east, west, policy):
    init(tmp_path, east, west, options=["--two-way"])
    file = tmp_path / "hub.toml"
    file.write_text(file.read_text().replace("[entities.stock]", f"[entities.stock]\nfields.quantity = {policy}"))
    assert edit(tmp_path, "--counters", "stock.quantity").code == 0
    assert counters(tmp_path) == {"stock.quantity": COUNTER}
