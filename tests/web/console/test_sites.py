"""The overview of a hub with a node at each site, in Chromium."""

import re

import pytest

import crdtsync.hub
from crdtsync.web.server import serve_http
from tests.hub.whole_databases.databases import SQLite, has, init
from tests.security.support import open_node

pytestmark = pytest.mark.long


def test_the_overview_shows_each_site_and_warns_once_of_one_that_is_away(tab, tmp_path):
    file, databases = tmp_path / "hub.toml", [SQLite(tmp_path / f"{name}.db") for name in ("office", "leeds")]
    databases[0].run("CREATE TABLE item (code text PRIMARY KEY, name text)", "INSERT INTO item VALUES ('A', 'Lamp')")
    assert init(tmp_path, *databases).code == 0
    file.write_text(re.sub(r"(?m)^\[systems\.(\w+)\]", r'\g<0>\nnodes = ["\1"]', file.read_text()))
    with (
        open_node(None, name="office") as office,
        crdtsync.hub.run(office, file) as hub,
        serve_http(office, "127.0.0.1:0", hub=hub) as server,
    ):
        with open_node(None, name="leeds", join=[office.address]) as leeds, crdtsync.hub.run(leeds, file):
            has(databases[1], "SELECT code FROM item", [("A",)])
            tab.page.goto(server.url)
            tab.see("2 of 2 running", crdtsync.__version__)
        databases[0].run("INSERT INTO item VALUES ('B', 'Desk')")
        tab.see("1 of 2 running", "The site leeds has been stopped", "Changes that wait for it: 1.")
        tab.see("Lag1changes that wait", within="[data-key=tiles]")
        assert "unreachable" not in tab.page.locator(".findings").inner_text()
        tab.page.goto("about:blank")
