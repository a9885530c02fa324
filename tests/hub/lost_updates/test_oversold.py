"""Both sites sell the last items, and their rule refuses the total."""

import pytest

from crdtsync.hub.operations import views
from crdtsync.hub.operations.status import status
from crdtsync.hub.stages.outbound.two_way import TwoWay
from tests.hub.helpers import until
from tests.hub.lost_updates.sites import SUM, Sites


@pytest.fixture
def sites(tmp_path, hub):
    return Sites(tmp_path, hub, "check (quantity >= 0)").copied(SUM + '\nfields.sold = "sum"')


def oversell(sites):
    sites.sql("a", "update stock set quantity = quantity - 100, sold = sold + 100, note = 'gone'")
    sites.sql("b", "update stock set quantity = quantity - 100, sold = sold + 100")
    sites.reach(200, "sold")


def test_it_is_one_conflict_that_holds_up_nothing_and_ends_by_itself(sites):
    oversell(sites)
    sites.reach("gone", "note")
    (row,), found = sites.conflicts(), status(sites.store)
    assert (row["kind"], row["field"], row["value"], sites.values()) == ("oversold", "quantity", -100, [0, 0])
    assert not found["dead_letters"] and "sold the last item" in found["warnings"][0]
    sites.sell(a=-30)
    until(lambda: [(each["id"], each["value"]) for each in sites.conflicts()] == [(row["id"], -70)])
    sites.sell(b=-75)
    sites.reach(5)
    assert not sites.conflicts() and status(sites.store)["state"] == "healthy"


@pytest.mark.parametrize(("choice", "level"), [({"side": "a"}, 0), ({"value": 3}, 3)])
def test_a_person_gives_the_true_level(sites, choice, level):
    oversell(sites)
    sites.answer(**choice)
    sites.reach(level)
    sites.sell(a=-1, b=-1)
    sites.reach(level + 2)
    assert not sites.conflicts()


def test_a_total_that_is_confirmed_and_still_refused_is_reported_again(sites):
    oversell(sites)
    sites.answer(value=-100, wait=0)
    sites.reach(0)
    assert sorted(row["status"] for row in views.conflict_log(sites.store)) == ["open", "resolved"]


def test_the_conflict_follows_its_record_and_ends_with_it(sites):
    oversell(sites)
    sites.sql("a", "update stock set id = 9")
    sites.reach(9, "id")
    assert [row["key"] for row in sites.conflicts()] == ["9"]
    sites.sql("b", "delete from stock")
    until(lambda: not sites.values() and not sites.conflicts())


def test_a_total_is_tried_again_after_the_sale_in_its_way_is_taken_back(sites, monkeypatch):
    confirm = TwoWay.confirm

    def after_a_return(self, items, results, *arguments):
        if any(result.status == "rejected" for result in results):
            sites.sell(b=-100)
        return confirm(self, items, results, *arguments)

    sales = [100]
    monkeypatch.setattr(TwoWay, "sending", lambda _, items: items and sales and sites.sell(b=sales.pop()))
    monkeypatch.setattr(TwoWay, "confirm", after_a_return)
    sites.sell(a=1)
    sites.reach(99)
    assert [(row["kind"], row["status"]) for row in views.conflict_log(sites.store)] == [("oversold", "lapsed")]


def test_a_refusal_of_another_field_is_a_dead_letter_and_the_counter_goes_on(sites):
    sites.sql("a", "update stock set quantity = quantity - 1, note = 'b'")
    sites.reach(99)
    assert not sites.conflicts() and status(sites.store)["dead_letters"] == 1
