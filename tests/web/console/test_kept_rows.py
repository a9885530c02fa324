"""A row that the hub has overwritten, in a record's timeline."""

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.web.server import serve_http
from tests.hub.kept.support import flow
from tests.hub.whole_databases.databases import SQLite, has
from tests.web.console.tab import Tab
from tests.web.hub_world import token_for


@pytest.mark.long
def test_an_overwritten_row_is_put_back_alone(browser, tmp_path):
    text, names = "[entities.item]", "SELECT name FROM item ORDER BY id"
    for name, direction in (("erp", "in"), ("shop", "out")):
        db = SQLite(tmp_path / f"{name}.db")
        db.run("CREATE TABLE item (id int PRIMARY KEY, name)", f"INSERT INTO item VALUES (1, '{name}'), (2, '{name}')")
        text += f'\n[systems.{name}]\ntype = "sqlite"\npath = "{name}.db"{flow(name, direction)}'
    text += '\nexisting = "overwrite"'
    with (
        crdtsync.open(None) as node,
        crdtsync.hub.run(node, crdtsync.hub.parse(text, tmp_path / "hub.toml")) as hub,
        serve_http(node, "127.0.0.1:0", hub=hub) as server,
        browser.new_context(reduced_motion="reduce") as context,
    ):
        has(db, names, [("erp",), ("erp",)])
        tab = Tab(context.new_page())
        tab.log_in(f"{server.url}/#/keys/item:1", token_for(node, "dana", "admin"))
        tab.see("The hub has kept its row of item. Cause: first copy.", within=".timeline .overwritten")
        tab.click("Undo change", "button", within=".timeline .overwritten")
        tab.see("shop gets 1 row of item back.", within="dialog")
        tab.click("Undo", "button", within="dialog")
        has(db, names, [("shop",), ("erp",)])
