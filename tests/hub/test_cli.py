"""`crdtsync hub` against a real `crdtsync start --hub`, with the starter file."""

import csv
import io
import json
import sqlite3
import sys
import urllib.request
from contextlib import closing

import pytest

from tests.cli.running import call, started
from tests.system.integration.waiting import until


@pytest.fixture(scope="module")
def example(tmp_path_factory):
    folder = tmp_path_factory.mktemp("example")
    assert call("hub", "init", str(folder / "hub.toml")).code == 0
    with started(folder / "data", "--hub", str(folder / "hub.toml"), "--metrics", "127.0.0.1:0") as process:
        yield Example(folder, process)
        assert process.end() == 0 and "Traceback" not in process.stderr, process.stderr


class Example:
    def __init__(self, folder, process):
        self.folder, self.file, self.addresses = folder, str(folder / "hub.toml"), process.addresses
        until(lambda: len(self.sql("shop", "SELECT * FROM items")) == 3, 30)

    def __call__(self, *arguments, terminal=False):
        return call("hub", *arguments, "--node", self.addresses["clients"], terminal=terminal)

    def json(self, *arguments):
        return json.loads(self(*arguments, "-o", "json").out)

    def sql(self, system, statement, *values):
        with closing(sqlite3.connect(self.folder / f"example-{system}.db", isolation_level=None, timeout=30)) as db:
            return db.execute(statement, values).fetchall()


@pytest.mark.long
def test_init_keeps_an_existing_file_and_check_passes(example):
    assert "--force" in call("hub", "init", example.file).err
    checked = call("hub", "check", example.file)
    assert (checked.code, checked.err, checked.out.count(": ok: ")) == (0, "0 errors, 0 warnings.\n", 2)
    missing = call("hub", "check", str(example.folder / "absent.toml"))
    assert (missing.code, "hub init" in missing.out) == (1, True)


@pytest.mark.long
def test_the_status_shows_the_systems_and_the_flows_that_need_attention(example):
    def shown(*options):
        return example("status", *options, terminal=True).out

    until(lambda: "FLOW " not in (text := shown()) and "Not ready" not in text, 30)
    _, erp, shop, _, verdict = shown().splitlines()
    assert (erp.split()[0], shop.split()[0]) == ("erp", "shop") and "is healthy" in verdict
    assert "VERIFICATION" in shown("--all") and "VERIFICATION" in example("status").out
    assert len(json.loads(shown("-o", "json"))["flows"]) == 4
    example("pause", "shop")
    paused = shown()
    example("resume", "shop")
    assert paused.count(" paused ") == 3 and "The hub is degraded" in paused and "erp.product" not in paused


@pytest.mark.long
def test_status_pause_backfill_report_and_metrics(example):
    assert "Paused shop.product.items" in example("pause", "shop").err
    assert (example("status").code, example("status", "--strict").code) == (0, 1)
    assert example("resume", "shop").code == 0
    assert "erp.product.products (in): backfilled 3 records" in example("backfill", "erp").err
    assert "It has: erp, shop" in example("pause", "sop").err
    until(lambda: example.json("report")["written"] >= 3, 10)
    assert "shop.product.items" in example("report").out
    with urllib.request.urlopen(f"http://{example.addresses['metrics']}/metrics") as page:
        assert b"crdtsync_hub_healthy 1.0" in page.read()


@pytest.mark.long
def test_a_conflict_is_listed_shown_resolved_and_explained(example):
    example.sql("erp", "UPDATE products SET list_price = '185' WHERE sku = 'A-2'")
    until(lambda: example.json("conflicts", "list"), 10)
    id = example.json("conflicts", "list")[0]["id"]
    assert 'hub: "18.50", erp: "185"' in example("conflicts", "list").out
    assert "review" in example("conflicts", "show", id).out
    assert example("conflicts", "resolve", id, "--reason", "typo").code == 2
    assert example("conflicts", "resolve", id, "--value", "19", "--reason", "typo", "--by", "dana").code == 0
    until(lambda: example.sql("shop", "SELECT price FROM items WHERE sku = 'A-2'") == [("19",)], 10)
    assert "Resolved by dana: typo" in example("why", "A-2").out


@pytest.mark.long
def test_history_lists_a_change_and_undo_asks_and_reverts_it(example):
    (title,) = example.sql("shop", "SELECT title FROM items WHERE sku = 'A-1'")
    example.sql("erp", "UPDATE products SET name = 'Oops' || char(27) WHERE sku = 'A-1'")
    until(lambda: example.sql("shop", "SELECT title FROM items WHERE sku = 'A-1'") != [title], 10)
    change, creation = example.json("history", "A-1")
    assert (change["fields"], creation["kind"]) == ([{"field": "title", "old": title[0], "new": "Oops\x1b"}], "create")
    assert f'"{title[0]}"  "Oops\\u001b"' in example("history", "product:A-1", "--limit", "1").out
    assert "Plan: 1 field reverted." in example("undo", change["id"], "--dry-run").out
    assert "--yes" in example("undo", change["id"]).err  # it cannot ask
    for arguments in (("--system", "erp"), ("--system", "", "--since", "1h"), ("--system", "erq", "--since", "1h")):
        assert example("undo", *arguments, "--yes").code != 0
    assert len(example.json("history", "A-1")) == 2
    done = example("undo", change["id"], "--yes", "--by", "dana", "--reason", "A slip")
    assert (done.code, "Done: 1 field reverted." in done.out) == (0, True)
    until(lambda: example.sql("erp", "SELECT name FROM products WHERE sku = 'A-1'") == [title], 10)
    assert "is by dana: A slip" in example("history", "A-1").err
    assert "1 already undone" in example("undo", change["id"], "--yes").out


@pytest.mark.long
def test_undo_deletes_a_row_that_was_inserted_but_not_one_that_an_update_made_valid(example):
    def titles():
        return example.sql("shop", "SELECT title FROM items WHERE sku LIKE 'U-%' ORDER BY sku")

    example.sql("erp", "INSERT INTO products VALUES ('U-1', 'Old', 'n/a', '')")
    until(lambda: example.json("dlq", "list"), 10)
    example.sql("erp", "UPDATE products SET list_price = '1' WHERE sku = 'U-1'")
    example.sql("erp", "INSERT INTO products VALUES ('U-2', 'New', '1', '')")
    until(lambda: len(titles()) == 2 and example.json("events", "--record", "U-2"), 10)
    for key, words in (("U-1", "may have existed before"), ("U-2", "1 record DELETED")):
        assert words in example("undo", example.json("history", key)[0]["id"], "--yes").out
    until(lambda: titles() == [("Old",)], 10)
    example("dlq", "drop", "--all", "--yes")


@pytest.mark.long
def test_text_from_a_system_stays_text_in_every_form(example):
    key = "=cmd()\x1b[2J\n"
    example.sql("erp", "INSERT INTO products VALUES (?, 'Bad', 'n/a', '')", key)
    until(lambda: example.json("dlq", "list") and example.json("events", "--status", "quarantined"), 10)
    (letter,) = example.json("dlq", "list")
    assert letter["key"] == letter["payload"]["sku"] == key
    (row,) = csv.DictReader(io.StringIO(example("view", "dead_letters", "-o", "csv").out))
    assert row["key"] == "'=cmd()\\u001b[2J\\u000a"
    for arguments in (("dlq", "list"), ("dlq", "show", letter["id"]), ("reconcile", example.file)):
        assert "=cmd()\\u001b" in example(*arguments).out and "\x1b" not in example(*arguments).out
    assert (example("dlq", "replay", "--all").code, example("dlq", "drop").code) == (1, 2)
    assert "Dropped 1 dead letter" in example("dlq", "drop", "--system", "erp", "--yes").err
    example.sql("erp", "DELETE FROM products WHERE sku = ?", key)


@pytest.mark.parametrize("name", ["source_events", "sync_state", "conflict_log", "dead_letters", "sync_metrics"])
def test_each_view_has_each_form(example, name):
    for form in ("table", "json", "ndjson", "csv"):
        assert example("view", name, "--system", "erp", "-o", form).code == 0
    assert len(example.json("view", name, "--limit", "1")) <= 1


def test_a_filter_that_a_view_lacks_is_refused(example):
    assert "sync_state has no --since" in example("view", "sync_state", "--since", "1h").err
    assert "neither a duration" in example("events", "--since", "yesterday").err


@pytest.mark.long
def test_reconcile_repairs_a_change_that_left_no_trace_and_forget_erases(example):
    with closing(sqlite3.connect(example.folder / "example-shop.db", timeout=30)) as db, db:
        db.execute("UPDATE items SET title = 'Desk lamp' WHERE sku = 'B-1'")
        db.execute("DELETE FROM crdtsync_shop_changes WHERE seq = (SELECT max(seq) FROM crdtsync_shop_changes)")
    compared = example("reconcile", example.file, "shop", "erp")
    assert (compared.code, '"Desk lamp"  "Lamp"' in compared.out) == (1, True)
    assert example("reconcile", example.file, "shop", "--fix").code == 0
    until(lambda: example.sql("erp", "SELECT name FROM products WHERE sku = 'B-1'") == [("Desk lamp",)], 10)
    until(lambda: example("reconcile", example.file).code == 0, 10)
    assert example("forget", "product", "B-1").code == 2  # it cannot ask
    assert [row["status"] for row in example.json("forget", "product", "B-1", "--yes")] == ["erased"] * 3
    assert example.sql("shop", "SELECT * FROM items WHERE sku = 'B-1'") == []


def test_a_missing_package_names_the_extra(monkeypatch):
    monkeypatch.delitem(sys.modules, "crdtsync.hub.operations.check", raising=False)
    monkeypatch.setitem(sys.modules, "crdtsync.hub.config", None)
    assert "Install crdtsync[hub] with: " in call("hub", "check", "hub.toml").err
