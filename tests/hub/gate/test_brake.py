"""What the brake counts, over which time, and what makes up for a deletion."""

import pytest

from crdtsync.hub.kit import gate_policy
from crdtsync.hub.operations import letters, views
from crdtsync.hub.stages.inbound import brakes
from tests.hub.clock import clock
from tests.hub.gate.site import count, effects, insert
from tests.hub.gate.test_deletions import BRAKE, TWO_WAY
from tests.hub.helpers import until

AT_MOST_FIVE = "explicit_deletes_max = 5"

NO_BRAKE = "explicit_deletes_share = 0"


@pytest.fixture(autouse=True)
def small_tables_are_braked(monkeypatch):
    for module in (brakes, gate_policy):
        monkeypatch.setattr(module, "BRAKE_ROWS_MIN", 10)


def delete(database, condition):
    database.run(f"DELETE FROM item WHERE {condition}")


@pytest.mark.parametrize("replaces_rows", [False, True])
def test_the_unread_echoes_of_the_hubs_inserts_do_not_excuse_a_deletion(site, replaces_rows):
    site = site().filled(30 if replaces_rows else 1, erp=NO_BRAKE, shop=BRAKE, directions=TWO_WAY)
    clock.stall("stream/shop")
    if replaces_rows:
        delete(site.erp, "true")
        until(lambda: count(site.shop) == 0)
    insert(site.erp, range(101, 131))
    until(lambda: count(site.shop, "item WHERE id > 100") == 30)
    delete(site.shop, "id > 105")
    clock.stall()
    assert effects(site.question("deletions")) == [("item", "delete", 25)]
    assert count(site.erp, "item WHERE id > 100") == 30


def test_inserts_that_have_been_read_do_not_excuse_a_later_deletion(site):
    site = site().filled(40, erp=BRAKE)
    delete(site.erp, "id = 1")  # from now on, the brake counts inserts
    site.await_equal()
    insert(site.erp, range(101, 141))
    site.await_equal()
    delete(site.erp, "id < 110")
    assert effects(site.question("deletions")) == [("item", "delete", 48)]


def test_a_large_statement_is_held_before_its_share_has_passed(site, monkeypatch):
    site = site().filled(60, erp=BRAKE)
    weigh = brakes.Brake.weigh

    def weigh_in_pages(brake, events):
        pages = [weigh(brake, events[start : start + 6]) for start in range(0, len(events), 6)]
        return brakes.Held([event for page in pages for event in page.events], pages[-1].reason if pages else "")

    monkeypatch.setattr(brakes.Brake, "weigh", weigh_in_pages)
    delete(site.erp, "id > 6")
    site.question("deletions")
    assert count(site.shop) >= 50


def lose_log(site):
    clock.stall("stream/erp")
    site.erp.run("UPDATE item SET name = 'Missed' WHERE id = 20", "DELETE FROM crdtsync_erp_changes")
    clock.stall()
    site.await_equal()


BETWEEN_DELETIONS = {
    "nothing": lambda site: None,
    "a restart": lambda site: site.start(erp=AT_MOST_FIVE),
    "a gap": lose_log,
    "the window": lambda site: clock.sleep(brakes.WINDOW_SECONDS + 1),
}


@pytest.mark.parametrize("between", BETWEEN_DELETIONS)
def test_only_time_renews_the_number_of_deletions_that_may_pass(site, monkeypatch, between):
    monkeypatch.setattr(brakes, "WINDOW_SECONDS", 10)
    site = site().filled(20, erp=AT_MOST_FIVE)
    delete(site.erp, "id <= 4")
    site.await_equal()
    BETWEEN_DELETIONS[between](site)
    delete(site.erp, "id <= 8")
    until(lambda: site.conflicts() or count(site.shop) == 12)
    assert count(site.shop) == (12 if between == "the window" else 16)


def test_the_hubs_own_deletions_do_not_count(site):
    site = site().filled(20, shop=AT_MOST_FIVE, directions=TWO_WAY)
    delete(site.erp, "id <= 4")
    site.await_equal()
    delete(site.shop, "id <= 8")
    until(lambda: site.conflicts() or count(site.erp) == 12)
    assert not site.conflicts()


def test_an_answer_for_good_does_not_cover_the_emptying_of_the_table(site):
    site = site().filled(60, erp=BRAKE)
    delete(site.erp, "id > 20")
    site.decide("deletions", "erp", always=True)
    site.await_equal()
    delete(site.erp, "true")
    until(lambda: site.conflicts("open") or not count(site.shop))
    assert count(site.shop) == 20


def test_a_flow_that_is_not_verified_sets_a_burst_aside_until_it_is_replayed(site):
    site = site()
    insert(site.erp, range(1, 41))
    site.start(erp="verify = false")
    site.await_equal()
    store = site.store
    delete(site.erp, "id = 1")
    site.await_equal()
    delete(site.erp, "true")
    until(lambda: len(list(views.dead_letters(store))) == 39)
    insert(site.erp, [2])
    clock.sleep(5)
    assert count(site.shop) == 39
    held = list(views.dead_letters(store))
    assert "more than 50% of the table" in held[0]["reason"]
    letters.replay(store, [each["id"] for each in held])
    site.await_equal()
    assert count(site.shop) == 1 and not list(views.dead_letters(store))
