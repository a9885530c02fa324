"""Conflicts and dead letters in bulk, corrections, and the pages of systems, in Chromium."""

from decimal import Decimal

import pytest

from crdtsync.hub.connector import Problem
from crdtsync.hub.operations import views
from tests.hub import fakes
from tests.system.integration.waiting import until
from tests.web.console.tab import HOSTILE
from tests.web.hub_world import token_for

pytestmark = pytest.mark.long


def rows(tab, number):
    until(lambda: tab.page.locator("main tbody tr").count() == number, 60)


def test_conflicts_are_found_by_name_and_resolved_together(tab, world, url):
    names = {"C1": "Donuts", "C2": f"Mini donuts {HOSTILE}", "C3": "Old donuts", "C4": "Bread"}
    ids = {key: world.conflict(key, name)["id"] for key, name in names.items()}
    tab.page.goto(f"{url}/#/conflicts")
    tab.see(*names.values())
    assert not tab.page.locator("main img, main script").count()
    tab.click("Resolve selected", "button")
    tab.see("Select some rows first", within="#toasts")
    tab.page.get_by_role("textbox", name="Search").fill("DONUTS")
    tab.page.keyboard.press("Enter")
    rows(tab, 3)
    tab.page.get_by_label("Select all").check()
    tab.page.get_by_label("Select price of product:C3").uncheck()
    world.conflict("C5", "New donuts")  # a refresh keeps the selection, and does not add to it
    rows(tab, 4)
    tab.click("Resolve selected", "button")
    tab.see("Resolve 2 conflicts", within="dialog")
    tab.page.get_by_label("Keep the value of").select_option("erp")
    tab.page.get_by_label("Reason").fill("New prices")
    tab.click("Resolve", "button", within="dialog")
    tab.see("Resolved 2 conflicts", within="#toasts")
    until(lambda: all(world.systems["shop"].get(key, "price") == Decimal(99) for key in ("C1", "C2")), 60)
    assert [views.conflict(world.store, id)["status"] for id in ids.values()] == ["resolved"] * 2 + ["open"] * 2
    rows(tab, 2)
    tab.page.locator("[name=entity]").select_option("customer")
    tab.see("No such conflicts")


def test_dead_letters_are_filtered_and_then_replayed_or_dropped_together(tab, world, url):
    for key in ("L1", "L2"):
        world.refused(key)
    for key in ("L3", "L4", "L5"):
        world.quarantined(key)
    tab.page.set_viewport_size({"width": 360, "height": 700})
    tab.page.goto(f"{url}/#/dead-letters?search=product:L")
    tab.page.locator("[name=system]").select_option("cache")
    rows(tab, 2)
    tab.see("Teapot")
    assert not tab.cut_off()
    tab.page.get_by_label("Select all").check()
    tab.click("Replay selected", "button")
    tab.see("No dead letter matches")
    assert world.systems["cache"].get("L1") and world.systems["cache"].get("L2")
    tab.page.locator("[name=system]").select_option("erp")
    for key in ("L3", "L5"):
        tab.page.get_by_label(f"Select product:{key}").check()
    tab.click("Drop selected", "button")
    tab.see("Drop 2 dead letters?", within="dialog")
    tab.click("Drop", "button", within="dialog")
    rows(tab, 1)
    tab.see("product:L4")


def test_an_event_is_corrected_until_it_passes(tab, world, url):
    tab.page.goto(f"{url}/#/dead-letters/{world.quarantined('Q')['id']}")
    tab.click("Correct", "button")
    editor = tab.page.get_by_label("Payload")
    text = editor.input_value()
    editor.fill(text.replace("n/a", "cheap"))
    tab.click("Replay", "button", within="dialog")
    tab.see("Failed again", "'cheap'", within="dialog")
    editor.fill(text.replace("n/a", "12.50"))
    tab.click("Replay", "button", within="dialog")
    until(lambda: world.systems["shop"].get("Q", "price") == Decimal("12.50"), 60)
    tab.see("Dead letters", within="h1")
    assert not any(views.dead_letters(world.store, key="Q"))
    assert all("404" in error for error in tab.errors)  # the page may refresh after its letter has gone
    tab.errors.clear()


def test_a_refused_delivery_is_cured_by_editing_its_record(tab, world, url):
    tab.page.goto(f"{url}/#/dead-letters/{world.refused('W', 'The title is too long.')['id']}")
    tab.click("Edit record", "button")
    tab.page.locator("dialog").get_by_label("title").fill("Pot")
    tab.click("Save", "button")
    until(lambda: world.systems["cache"].get("W", "title") == "Pot", 60)
    until(lambda: not any(views.dead_letters(world.store, key="W")), 60)
    tab.see("Dead letters", within="h1")
    assert all("404" in error for error in tab.errors)
    tab.errors.clear()


def test_a_systems_page_has_its_mapping_and_its_check(tab, world, url, monkeypatch):
    tab.page.goto(url)
    tab.page.locator(".box[data-key=erp]").click()
    tab.see("name", "read and written", within="[data-key='Mapping of product in erp'] [data-key=title]")
    tab.click("Run check", "button")
    tab.see("passed its checks")
    monkeypatch.setattr(fakes.Log, "check", lambda self: [Problem(HOSTILE)])
    tab.click("Run check", "button")
    tab.see(HOSTILE, "error", "hub.toml:", within="[data-key=Check]")
    assert not tab.page.locator("main img, main script").count()
    tab.page.goto("about:blank")
    tab.log_in(f"{url}/#/systems/forms", token_for(world.node, "vic", "hub-viewer"))
    tab.see("It needs the permission hub.operate", "email personal")
    assert tab.page.locator("main button").all_inner_texts() == ["Week", "Day"]


def test_a_conflict_leaves_the_selection_when_its_values_change(tab, world, url):
    for key in ("S1", "S2"):
        world.conflict(key, "Scones")
    tab.page.goto(f"{url}/#/conflicts?search=scones")
    rows(tab, 2)
    tab.page.get_by_label("Select all").check()
    world.systems["erp"].put("S2", price="7777")
    tab.see("7777")
    assert tab.page.get_by_label("Select price of product:S1").is_checked()
    assert not tab.page.get_by_label("Select price of product:S2").is_checked()


def test_select_all_is_ticked_only_while_all_rows_are(tab, world, url):
    world.conflict("T1", "Toast")
    tab.page.goto(f"{url}/#/conflicts?search=toast")
    everything, first_row = tab.page.get_by_label("Select all"), tab.page.get_by_label("Select price of product:T1")
    everything.check()
    first_row.uncheck()
    assert not everything.is_checked()
    first_row.check()
    assert everything.is_checked()
    world.conflict("T2", "Toast")
    rows(tab, 2)
    assert not everything.is_checked()


def test_a_viewer_is_offered_no_action(tab, world, url):
    conflict, letter = world.conflict("V1"), world.quarantined("V2")
    tab.log_in(url, token_for(world.node, "val", "hub-viewer"))
    for place, text in {
        "overview": "Needs attention",
        "systems/erp": "Verification",
        "dead-letters": "product:V2",
        f"dead-letters/{letter['id']}": "Payload",
        f"conflicts/{conflict['id']}": "Value until resolved",
    }.items():
        tab.page.goto(f"{url}/#/{place}")
        tab.see(text)
        assert set(tab.page.locator("main button").all_inner_texts()) <= {"Search", "Week", "Day"}, place
