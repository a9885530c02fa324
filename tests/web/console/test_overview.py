"""The overview of a hub with many tables and a database that fails, in Chromium."""

import time

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.hub.operations.health import about_flows
from crdtsync.hub.operations.status import status
from crdtsync.hub.store.logs import trends
from crdtsync.hub.store.logs.histogram import Histogram
from crdtsync.hub.store.logs.trends import FlowStep, Level, Levels
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.web.server import serve_http
from tests.hub.whole_databases.databases import SQLite, has, init
from tests.system.integration.waiting import until
from tests.web.hub_world import World

pytestmark = pytest.mark.long

TABLES = [f"table_{number:02}" for number in range(20)]
PHONE = {"width": 360, "height": 740}


def record_history(store):
    """Three days, with a backlog in one hour and no hub in another."""
    now = trends.step_of(time.time())
    for hours_ago in set(range(1, 72)) - {30}:
        start, is_late, latency = now - 3600 * hours_ago, hours_ago == 50, Histogram()
        latency.observe([64 if is_late else 0.2])
        trends.save_levels(store, Levels(start, {"slot/erp/hub": Level(2**30 if is_late else 2**20, 2**31)}))
        steps = [FlowStep("branch.table_00.table_00", "out", 1, latency=latency.narrow, lag=1234 * is_late)]
        steps += [FlowStep(f"erp.{table}.{table}", "in", lag=7 * is_late) for table in TABLES]  # they share an inbox
        trends.save_flows(store, start, steps)


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    folder = tmp_path_factory.mktemp("hub")
    erp, branch = SQLite(folder / "erp.db"), SQLite(folder / "branch.db")
    erp.run(*(f"CREATE TABLE {table} (code text PRIMARY KEY, name text)" for table in TABLES))
    erp.run(*(f"INSERT INTO {table} VALUES ('A', 'Lamp')" for table in TABLES))
    assert init(folder, erp, branch).code == 0
    with crdtsync.open(None) as node, crdtsync.hub.run(node, folder / "hub.toml") as hub:
        for table in TABLES:
            has(branch, f"SELECT code FROM {table}", [("A",)])
        record_history(hub.pipeline.state)
        yield World(node, hub, hub.pipeline.state, {"erp": erp, "branch": branch})


@pytest.fixture(scope="module")
def url(world):
    with serve_http(world.node, "127.0.0.1:0", hub=world.hub) as server:
        yield server.url


def test_the_graphs_show_the_week_with_its_peaks_and_gaps(tab, url):
    tab.page.goto(url)
    tab.see("to branch at most 1,234", "from erp at most 7,", within=".graph[data-key=Lag]")
    tab.see("to branch at most 64 s", within=".graph[data-key='Latency, p95']")
    tab.see("erp (hub) at most 1 GiB", "limit 2 GiB", within=".graph[data-key='Retained log']")
    assert tab.page.locator("[data-key='Retained log'] .line").get_attribute("d").count("M") == 2
    tab.click("Day", "button")
    tab.see("erp (hub) at most 1 MiB", within=".graph[data-key='Retained log']")
    tab.click("Week", "button")
    tab.click("branch", within=".system-rows")
    tab.see("table_00 to branch at most 1,234", "14 lower ones", within=".graph[data-key=Lag]")


def test_a_system_is_paused_and_resumed_as_a_whole(tab, url):
    tab.page.goto(url)
    tab.click("Pause branch", "button")
    tab.click("Pause", "button", within="dialog")
    tab.see("table_00 to branch", "and 17 more", within=".findings [data-key=branch]")
    tab.click("Resume branch", "button")
    tab.see("Healthy", within=".heading")
    assert not tab.page.locator(".findings").count()


def test_a_systems_page_is_short_on_a_phone_until_all_flows_are_asked_for(tab, url):
    tab.page.goto(url)
    tab.click("branch", within=".system-rows")
    tab.see("table_19", within="[data-key=Flows]")
    rows = tab.page.locator("[data-key=Flows] tbody tr:visible")
    assert rows.count() == len(TABLES) and not tab.page.locator(".more:visible").count()
    tab.page.set_viewport_size(PHONE)
    assert rows.count() == 3 and tab.page.locator("html").evaluate("page => page.scrollHeight") < 6 * PHONE["height"]
    tab.click("Show all 20", "button", within="[data-key=Flows]")
    rows.nth(len(TABLES) - 1).wait_for()


def test_a_warning_about_several_flows_names_them_and_has_its_remedy_once(tab, url):
    text = about_flows("branch.table_00.table_00", 2, "Changes take 9.5 s to arrive.")
    slow = [alerts.SLOW.alert(text, "branch").with_advice().as_row()]
    tab.page.route("**/hub/status*", lambda route: route.fulfill(json=route.fetch().json() | {"alerts": slow}))
    tab.page.goto(url)
    tab.see("Changes take 9.5 s", "table_00", "and 2 other flows", within=".findings")
    assert tab.page.locator(".finding").inner_text().count("If this lasts") == 1
    tab.page.unroute_all(behavior="wait")


def test_a_failure_is_on_a_phones_first_screen_once(tab, world, url):
    world.systems["branch"].path.unlink()
    world.systems["erp"].run(*(f"UPDATE {table} SET name = 'Desk'" for table in TABLES))
    until(lambda: len(status(world.store)["problems"]) >= len(TABLES), 60)
    tab.page.set_viewport_size(PHONE)
    tab.page.goto(url)
    tab.see("at most", within=".graph")
    first = tab.page.locator(".finding").first
    assert "and 17 more" in first.inner_text() and "bad" in first.get_attribute("class")
    assert first.bounding_box()["y"] + first.bounding_box()["height"] < PHONE["height"]
    assert tab.page.locator(".system-rows .name a").all_inner_texts() == ["branch", "erp"]
    assert tab.page.locator("html").evaluate("page => page.scrollHeight") < 4 * PHONE["height"]
    assert tab.page.locator("html").evaluate("page => page.scrollWidth") <= PHONE["width"] and not tab.cut_off()
