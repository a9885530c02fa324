"""`crdtsync hub reload`, with the files that `hub init` writes."""

import pytest

import crdtsync.hub
from tests.cli.running import call, started
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import SQLite, has, init, status_of

__all__ = ["database"]

pytestmark = pytest.mark.long


def test_the_command_says_what_has_changed_or_what_is_wrong(tmp_path):
    main, branch, third = (SQLite(tmp_path / f"{name}.db") for name in ("main", "branch", "third"))
    main.run("CREATE TABLE customer (id INTEGER PRIMARY KEY, name text)", "INSERT INTO customer VALUES (1, 'ann')")
    third.run("PRAGMA user_version = 0")
    file, data = tmp_path / "hub.toml", str(tmp_path / "data")
    assert init(tmp_path, main, branch).code == 0
    with started(tmp_path / "data", "--hub", str(file)) as process:
        has(branch, "SELECT name FROM customer", [("ann",)])
        main.run("CREATE TABLE note (id INTEGER PRIMARY KEY, body text)", "INSERT INTO note VALUES (1, 'hello')")
        has(branch, "SELECT body FROM note", [("hello",)])
        text = file.read_text()
        file.write_text(f"{text}\n[systems.third\n")
        refused = call("hub", "reload", "--node", data)
        assert refused.code == 1 and f"hub.toml:{len(text.splitlines()) + 2}: Not valid TOML" in refused.out
        assert "has refused" in call("hub", "status", "--node", data).out
        file.write_text(text)
        assert "Nothing in the file has changed." in call("hub", "reload", "--node", data).out
        flow = 'system = "third"\nentity = "*"\ndirection = "out"\nall_columns = true\ntable_like = "main"'
        file.write_text(f'{text}\n[systems.third]\ntype = "sqlite"\npath = "third.db"\n[[flows]]\n{flow}\n')
        done = call("hub", "reload", "--node", data)
        assert done.code == 0 and "Added the system third." in done.out, done
        has(third, "SELECT body FROM note", [("hello",)])
        assert process.end() == 0 and "Traceback" not in process.stderr, process.stderr


def test_a_new_database_has_its_range_of_ids_when_the_reload_returns(database, hub, tmp_path):
    first, second, third = databases = [database("postgres") for _ in range(3)]
    for each in databases:
        each.run("CREATE TABLE orders (id serial PRIMARY KEY, customer text NOT NULL)")
    assert init(tmp_path, first, second, options=["--two-way"]).code == 0
    with hub(crdtsync.hub.load(tmp_path / "hub.toml")) as running:
        assert init(tmp_path, first, second, third, options=["--two-way", "--force"]).code == 0
        running.reload()
        for each, name in zip(databases[::-1], ("Eve", "Ida", "Max"), strict=True):
            each.run(f"INSERT INTO orders (customer) VALUES ('{name}')")
        for each in databases:
            has(each, "SELECT customer FROM orders ORDER BY customer", [("Eve",), ("Ida",), ("Max",)])
        until(lambda: status_of(running)["state"] == "healthy")
