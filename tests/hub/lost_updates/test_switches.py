"""A column becomes a counter, or stops being one, while both sites write."""

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub.operations import Rejected
from crdtsync.hub.operations.status import status
from crdtsync.hub.records.stored import is_settled
from crdtsync.hub.runtime import counters
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.hub.lost_updates.sites import LWW, SUM, Sites
from tests.lengths import first_few


@pytest.mark.parametrize("is_dump", [False, True])
@pytest.mark.parametrize("is_edited", first_few([False, True]))
def test_a_column_becomes_a_counter_and_stops_being_one(tmp_path, hub, is_dump, is_edited):
    sites = Sites(tmp_path, hub, rows=3, is_dump=is_dump).copied(LWW)
    for site, amount, level in [("a", 5, 95), ("b", -5, 100)] if is_edited else ():
        sites.sell(**{site: amount})
        sites.reach(level)
    sites.running.stop()
    sites.sell(a=1, b=2)
    sites.start(SUM)
    sites.reach(97)
    sites.sell(a=1, b=1)
    sites.reach(95)
    assert all(is_settled(row.value) for row in sites.store.bucket.items(state.merged_prefix("stock")))
    sites.running.reload(sites.file(LWW))
    sites.reach(95)
    sites.sell(b=5)
    sites.reach(90)
    assert all(is_settled(row.value) for row in sites.store.bucket.items(state.merged_prefix("stock")))
    sites.sell(a=5, b=5)
    sites.reach(85)
    assert not sites.conflicts()


def test_a_null_stays_null(tmp_path, hub):
    sites = Sites(tmp_path, hub).copied(LWW)
    sites.sell(b="null")
    sites.reach(None)
    sites.running.reload(sites.file(SUM))
    sites.reach(None)
    for site in "ab":
        sites.sql(site, "update stock set quantity = coalesce(quantity, 0) + 2")
    sites.reach(4)


@pytest.mark.parametrize("afterwards", [SUM, LWW])
def test_a_switch_that_is_cut_short_goes_on_or_is_taken_back(tmp_path, hub, monkeypatch, afterwards):
    sites = Sites(tmp_path, hub, rows=4, is_dump=True).copied(LWW)
    with monkeypatch.context() as patch:
        patch.setattr(counters, "_convert_all", lambda *_: iter(lambda: False, None))
        sites.running.reload(sites.file(SUM))
        sites.sql("a", "update stock set quantity = quantity - 7 where id < 3")
        sites.sql("b", "update stock set quantity = quantity + 7 where id < 3")
        sites.reach(100)
        assert "being converted" in str(status(sites.store)["notes"])
        sites.running.stop()
    sites.start(afterwards)
    sites.reach(100)
    sites.sell(b=1)
    sites.reach(99)
    assert "being converted" not in str(status(sites.store)["notes"])


def test_text_cannot_become_a_counter(tmp_path, hub):
    sites = Sites(tmp_path, hub).copied()
    sites.sql("a", "update stock set note = 'red'")
    sites.reach("red", "note")
    with pytest.raises(ConfigError, match=r"hub.toml:4: `note` .* record 1 is no number"):
        sites.running.reload(sites.file('fields.note = "sum"'))


def test_a_standby_takes_over_a_counter_that_an_answer_has_made(virtual_cluster, tmp_path, hub):
    nodes, sites = list(virtual_cluster(2)), Sites(tmp_path, hub)
    first = sites.copied(node=nodes[0]).running
    sites.start(node=nodes[1])
    settle(first, sites.running)
    sites.sell(a=1, b=2)
    sites.answer(side="yes")
    first.stop()
    sites.sell(a=1, b=2)
    sites.reach(94)


@pytest.mark.long
def test_systems_on_different_nodes_come_together_for_a_switch(virtual_cluster, tmp_path, hub):
    nodes, sites = list(virtual_cluster(2)), Sites(tmp_path, hub)
    apart, together = (["node0"], ["node1", "node0"]), (["node0"], ["node0"])  # a branch needs none of this
    hubs = [sites.start(node=node, nodes=apart) for node in nodes]
    sites.reach(100)
    sites.sell(a=1, b=1)
    with pytest.raises(Rejected, match="the same `nodes`"):
        sites.answer(side="yes")
    is_unknown = "amounts are unknown" in sites.conflicts()[0]["cause"]
    with pytest.raises(ConfigError, match="the same `nodes`"):
        hubs[0].reload(sites.file(SUM, nodes=apart))
    for running in hubs:
        running.reload(sites.file(SUM, nodes=together))
        sites.sell(b=1)
        clock.sleep(1)
    until(lambda: "being converted" not in str(status(sites.store)["notes"]))
    sites.reach(96 + is_unknown)
    for running in hubs:
        running.reload(sites.file(SUM, nodes=apart))
    sites.sell(a=3, b=3)
    sites.reach(90 + is_unknown)
