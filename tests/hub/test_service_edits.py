"""What a service writes through the store's API competes with the systems' edits like any other edit."""

import pytest

from crdtsync.hub.runtime import requests
from tests.hub.clock import clock

FIELDS = "fields = { x = 'lww', y = { type = 'integer' }, n = 'sum' }"
ROW = {"x": "old", "y": 1, "n": 10}


@pytest.fixture
def hub(driven):
    return driven(FIELDS, rows={"K": ROW})


def test_a_write_to_a_counter_counts_by_its_difference(hub):
    hub.b.put("K", n=110)
    hub.write_through_the_api("K", n=13)
    hub.write_through_the_api("K", n=14)
    hub.assert_everywhere(K=ROW | {"n": 114})


def test_a_write_that_is_not_merged_yet_survives_an_edit_of_another_field(hub):
    hub.node.map("item:K")["x"] = "new"
    hub.a.put("K", y=2)
    hub.assert_everywhere(K=ROW | {"x": "new", "y": 2})


def test_a_write_has_its_own_time_and_not_that_of_its_merge(hub):
    clock.sleep(1)
    hub.node.map("item:K")["x"], written_at = "earlier", clock.time()
    hub.a.put("K", x="later")
    clock.sleep(1)
    hub.merge("K", written_at)
    assert hub.changes[-1].time == written_at
    hub.assert_everywhere(K=ROW | {"x": "later"})


def test_a_write_beats_the_value_that_it_has_replaced_whatever_the_clocks_say(hub):
    hub.a.put("K", x="from a fast clock").time += 100
    hub.sync()
    hub.write_through_the_api("K", x="new")
    hub.assert_everywhere(K=ROW | {"x": "new"})


def test_a_removed_field_is_a_null_and_stays_removed(hub):
    hub.node.map("item:K").remove("x")
    hub.merge("K")
    hub.sync()
    assert (hub.a.rows["K"], hub.records["K"]) == (ROW | {"x": None}, {"y": 1, "n": 10})


def test_a_deleted_map_deletes_the_rows_and_a_new_one_has_nothing_of_the_old(hub):
    hub.write_through_the_api("K", n=13)
    clock.sleep(1)
    hub.node.delete("item:K")
    hub.merge("K")
    hub.assert_everywhere()
    hub.write_through_the_api("K", n=5)
    hub.assert_everywhere(K={"n": 5})


def test_a_write_with_a_value_of_the_wrong_type_is_taken_back(hub):
    hub.write_through_the_api("K", x="new", y="many")
    hub.assert_everywhere(K=ROW)


@pytest.mark.parametrize(("age", "rows"), [(1.5, {}), (0.5, {"K": {"x": "new"}})])
def test_a_write_from_well_before_a_deletion_does_not_revive_the_record(hub, age, rows):
    deletion = hub.a.delete("K")
    hub.sync()
    hub.node.map("item:K")["x"] = "new"
    hub.merge("K", deletion.time - age)
    hub.assert_everywhere(**rows)


def test_a_deletion_from_a_fast_clock_does_not_take_back_a_later_write(hub):
    hub.a.delete("K").time += 100
    hub.sync()
    hub.write_through_the_api("K", x="new")
    hub.assert_everywhere(K={"x": "new"})


def test_a_total_that_another_hub_has_written_is_no_edit(hub):
    hub.stand(merging=False, systems="ab")
    hub.a.read(hub.a.put("K", n=13))
    hub.node.map("item:K")["n"] = 13
    hub.stand(systems="ab")
    hub.merge("K")
    hub.assert_everywhere(K=ROW | {"n": 13})


def test_a_write_to_an_erased_record_is_taken_back(hub):
    requests.erase(hub.pipeline, "item", "K")
    hub.write_through_the_api("K", x="secret")
    hub.assert_everywhere()


def test_a_row_that_another_node_has_read_after_an_erasure_is_erased_again(hub):
    hub.stand(merging=False, systems="b")
    hub.b.read(hub.b.put("K", x="secret"))
    late = hub.store.rows.packed(hub.b.route.link_prefix, ["K"])[0]
    hub.stand(systems="a")
    requests.erase(hub.pipeline, "item", "K")
    hub.store.rows.put_packed({hub.b.route.link_prefix + "K": late})
    hub.merge("K")
    assert (hub.records, hub.queued) == ({}, [{"erase": "K", "entity": "item"}])
