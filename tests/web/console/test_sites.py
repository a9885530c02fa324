"""The overview of a hub with a node at each site, in Chromium."""

import json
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


def test_of_many_sites_those_that_need_attention_come_first(tab, url):
    """The office's answer gets 250 sites, of which every tenth has been silent for as many hours as its number."""

    def with_sites(route):
        status = route.fetch().json()
        model, first = status["systems"][0], status["systems"][0]["name"]
        usual = {"state": "running", "contact_age": 0, "last_contact": None, "backlog": 0, "release": "1"}
        status |= {"alerts": [], "sites": [usual | {"name": "berlin", "systems": [first]}]}
        for number in range(1, 251):
            name, is_away = f"shop{number}", number % 10 == 0
            absence = {"state": "silent", "contact_age": 3600 * number} if is_away else {}
            warning = {"level": "warning", "condition": "absent_site", "system": name, "text": "Away.", "remedy": ""}
            status["systems"].append(model | {"name": name})
            status["sites"].append(usual | {"name": name, "systems": [name]} | absence)
            status["alerts"] += [warning] if is_away else []
        route.fulfill(body=json.dumps(status), content_type="application/json")

    tab.page.route("**/hub/status*", with_sites)
    tab.page.goto(url)
    tab.see("226 of 251 running", "241 more sites", "20 more systems")
    names = tab.page.locator("[data-key=Sites] tbody tr:visible td:first-child")
    assert names.all_inner_texts() == [f"shop{number}" for number in range(250, 150, -10)]
    assert tab.page.locator(".system-rows li:visible").count() == 10 and tab.page.locator(".map .box").count() == 8
    tab.page.get_by_text("241 more sites").click()
    assert names.count() == 251
    tab.page.unroute_all(behavior="wait")
