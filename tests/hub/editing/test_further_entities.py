"""A file from `hub init` gains an entity that is read from elsewhere."""

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.operations.check import check
from tests.hub.whole_databases.databases import SQLite, init

TICKETS = """
[systems.desk]
type = "files"
path = "."

[[flows]]
system = "desk"
entity = "ticket"
direction = "in"
resource = "*.csv"

[entities.ticket]
"""


@pytest.fixture
def path(tmp_path):
    shop = SQLite(tmp_path / "shop.db")
    shop.run("PRAGMA journal_mode = WAL", "CREATE TABLE customer (id INTEGER PRIMARY KEY)")
    assert init(tmp_path, shop, SQLite(tmp_path / "branch.db")).code == 0
    return tmp_path / "hub.toml"


def findings(path, text):
    path.write_text(text)
    return [(row["level"], row["message"]) for row in check(path) if row["level"] != "ok" and row["system"] != "desk"]


def leaving_out(text, system):
    return text.replace(f'system = "{system}"\n', f'system = "{system}"\nexcept = ["ticket"]\n')


def test_the_databases_do_not_get_it_and_the_check_says_so(path):
    text = path.read_text() + TICKETS
    ((level, message),) = findings(path, text)
    assert level == "warning" and "ticket is not copied to branch" in message and 'except = ["ticket"]' in message
    assert [flow.system for flow in crdtsync.hub.load(path).flows_about("ticket")] == ["desk"]
    assert findings(path, leaving_out(text, "branch")) == []


def test_with_a_resource_the_missing_table_has_advice_that_works(path):
    text = path.read_text() + TICKETS + 'resource = "tickets"\n'
    ((level, message),) = findings(path, text)
    assert level == "error" and 'If shop has no table for ticket, add except = ["ticket"]' in message
    assert [level for level, _ in findings(path, leaving_out(text, "shop"))] == ["warning"]


def test_a_forgotten_resource_and_a_wrong_model_are_still_errors(path):
    with pytest.raises(ConfigError, match="Set `resource`"):
        crdtsync.hub.parse(path.read_text() + "[entities.order]", path)
    with pytest.raises(ConfigError, match="`table_like` is for"):
        crdtsync.hub.parse(path.read_text().replace('table_like = "shop"', 'table_like = "shpo"'), path)
