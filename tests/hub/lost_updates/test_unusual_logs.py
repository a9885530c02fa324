"""A counter stays exact when the hub does not simply take each event of its row."""

import pytest

from crdtsync.hub.operations import actions
from tests.hub.clock import clock
from tests.hub.idleness import settle
from tests.hub.lost_updates.sites import SUM, Sites

SKIPPING = {  # the entity's and the flows' keys under which `sold = 'n/a'` keeps a row's events out
    "type": (SUM + '\nfields.sold = { type = "integer" }', "all_columns = true"),
    "rule": (SUM + "\nrules = { known = \"sold != 'n/a'\" }", "all_columns = true"),
    "where": (SUM, "all_columns = true\nwhere = \"sold != 'n/a'\""),
}


@pytest.mark.parametrize(("reason", "corrector"), [("type", "a"), ("type", "b"), ("rule", "b"), ("where", "b")])
def test_sales_count_once_after_events_of_the_row_were_skipped(tmp_path, hub, reason, corrector):
    sites = Sites(tmp_path, hub).copied(*SKIPPING[reason])
    sites.sql("b", "update stock set sold = 'n/a'")
    for _ in range(2):
        sites.sell(a=10, b=1)
        settle(sites.running)
    sites.sql(corrector, "update stock set sold = 1")
    sites.reach(78)


@pytest.mark.parametrize("site", "ab")
def test_a_deletion_that_is_not_passed_on_leaves_the_total_alone(tmp_path, hub, site):
    sites = Sites(tmp_path, hub).copied(SUM, "all_columns = true\ndeletes = false")
    sites.sell(a=1, b=2)
    sites.reach(97)
    sites.sql(site, "delete from stock")
    settle(sites.running)
    sites.sell(a=1, b=1)
    settle(sites.running)
    assert sites.values() == [96]


@pytest.mark.parametrize("verify", ["true", "false"])
def test_a_backfill_takes_no_increment_for_a_sale(tmp_path, hub, verify):
    sites = Sites(tmp_path, hub).copied(SUM, f"all_columns = true\nverify = {verify}")
    sites.sell(a=1, b=2)
    for site in "ba":
        actions.backfill(sites.store, site)
    sites.reach(97)


@pytest.mark.parametrize("pause", [0.02, 0.07, 0.15, 0.4])
def test_equal_sales_count_after_a_table_was_rebuilt(tmp_path, hub, pause):
    sites = Sites(tmp_path, hub).copied(SUM)
    sites.sell(a=1, b=1)
    sites.reach(98)
    sites.sql("b", "create table new (id integer primary key, quantity integer, sold integer, note text)")
    for statement in ("insert into new select * from stock", "drop table stock", "alter table new rename to stock"):
        sites.sql("b", statement)
    for site in "ab" * 10:
        sites.sell(**{site: 1})
        clock.sleep(pause)
    sites.reach(78)
