"""The hub moves a target's rows after changes of keys."""

import pytest

from crdtsync.hub.operations import views
from crdtsync.hub.records.places import Place, Places
from crdtsync.hub.store import state
from tests.hub.losses.site import execute, flow, rows

pytestmark = pytest.mark.long


def test_the_row_of_a_deleted_record_makes_room_although_a_busier_record_has_a_higher_version(site):
    erp, copy = site.database("erp"), site.database("copy")
    execute(erp, "INSERT INTO items VALUES ('a', 'Lamp', 1), ('b', 'Desk', 2), ('busy', 'Chair', 3)")
    site.start(flow("erp", "in") + flow("copy", "out", "verify_every = 0"))
    erp.idle_seconds = 0.01
    for number in range(300):  # each change of key raises the version by a millisecond, however little time passes
        execute(erp, f"UPDATE items SET id = 'busy{number}' WHERE name = 'Chair'")
    site.until(lambda: rows(copy) == rows(erp))
    site.wait(0.05)
    execute(erp, "UPDATE items SET id = 'busy' WHERE name = 'Chair'")
    execute(erp, "DELETE FROM items WHERE id = 'a'")
    execute(erp, "UPDATE items SET id = 'a' WHERE id = 'b'")
    site.until(lambda: rows(copy) == rows(erp))


def test_a_node_that_is_cut_off_moves_no_row_of_which_its_successor_would_not_know(site):
    erp, copy = site.database("erp"), site.database("copy")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 1), ('2', 'Desk', 2)")
    site.start(flow("erp", "in") + flow("copy", "out"), systems='nodes = ["a", "b", "c"]', nodes="abc")
    erp.idle_seconds = 0.01
    site.wait(0.3)
    site.cluster.partition(["a"])
    execute(erp, "UPDATE items SET id = '3' WHERE id = '2'")
    execute(erp, "UPDATE items SET id = '2' WHERE id = '1'")
    site.wait(15)
    assert rows(copy) == rows(erp)
    assert not list(views.dead_letters(site.hubs["b"].pipeline.state))


def test_a_place_outlasts_a_count_that_another_node_has_made_without_it(site):
    site.database("erp")
    site.start(flow("erp", "in"))
    pipeline = site.hubs["a"].pipeline
    (route,) = pipeline.routes.values()
    with pipeline.work() as work:
        for key in "12":
            Places(work, route).put(key, Place(doomed=True))
    site.store.rows.put(state.PLACES + route.places, 1)
    with pipeline.work() as work:
        Places(work, route).put("1", Place())
    with pipeline.work() as work:
        assert Places(work, route).get("2").doomed
        Places(work, route).put("2", Place())
        assert not Places(work, route).any
