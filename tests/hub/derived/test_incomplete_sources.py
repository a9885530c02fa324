"""No record is derived from a source that is half loaded, or from half of a transaction."""

import threading
from contextlib import closing, nullcontext
from itertools import chain

import pytest

from crdtsync.hub.connector import Page
from crdtsync.hub.operations.status import status
from crdtsync.hub.runtime import link_follower, merging
from crdtsync.hub.runtime.link_follower import LinkFollower
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.store import state
from crdtsync.hub.tasks.lifecycle import conditions
from tests.hub.clock import clock
from tests.hub.derived.queries import entity
from tests.hub.derived.test_hub import said
from tests.hub.fakes import Log
from tests.hub.helpers import flow, ready, system, until

REORDER = """select p._key as id from product p left join stock s on s.sku = p._key
             group by p._key having total(s.quantity) < 5"""
SOURCES = "[entities.product]\n[entities.stock]\n"


class Warehouse(Log):
    """Its scan of the stock waits for `may_scan`, and its stream is inside a transaction while `in_transaction`."""

    def scan(self, flow, position):
        while flow.resource == "stock" and not self.memory.may_scan.is_set():
            self.clock.sleep(0.01)
            yield Page()
        yield from super().scan(flow, position)

    def stream(self, position):
        for page in super().stream(position):
            page.unfinished = self.memory.in_transaction
            yield page

    def transaction(self):
        return nullcontext()


def hub_file(sql=REORDER, erp_nodes="", other_nodes=""):
    """The node of `out` merges, because the file names it first."""
    text = SOURCES + system("out", extra=other_nodes) + f'[systems.erp]\ntype = "{__name__}:Warehouse"\n{erp_nodes}\n'
    text += "".join(flow("erp", "in", f'resource = "{name}"', name) for name in ("product", "stock"))
    return text + entity("reorder", '"id"', sql) + flow("out", "out", 'deliver = "changes"', "reorder")


@pytest.fixture
def erp(systems):
    """Only the product `low` has to be reordered."""
    erp = systems["erp"]
    erp.may_scan, erp.in_transaction = threading.Event(), False
    for sku, quantity in (("plenty", 9), ("low", 1)):
        erp.put(sku, "product", name=sku)
        erp.put(sku, "stock", sku=sku, quantity=quantity)
    return erp


def derived_changes(running):
    return [(change.kind, change.key) for change in running.pipeline.change_log.changes("reorder")]


def awaited(running):
    wait = status(running.pipeline.state)["derived"][0]["waiting_for"]
    return wait and (wait["condition"], wait["subject"])


def test_the_first_start_waits_for_the_backfills(hub, erp, monkeypatch):
    running = hub(hub_file())
    until(lambda: "product:low" in running.node and "product:plenty" in running.node)
    until(lambda: awaited(running) == ("backfill", "erp.stock.stock") or derived_changes(running))
    assert not said(running)
    monkeypatch.setitem(conditions.CONDITIONS, "backfill", conditions.BACKFILL._replace(limit=0))
    until(lambda: "reorder has waited since" in said(running))
    erp.may_scan.set()
    until(lambda: "reorder:low" in running.node)
    assert derived_changes(running) == [("create", "low")]


def test_a_transaction_is_waited_for(hub, erp, monkeypatch):
    monkeypatch.setattr("crdtsync.hub.stages.derived.deriver.BEHIND_SECONDS", 0.1)
    erp.may_scan.set()
    running = ready(hub(hub_file()))
    until(lambda: "reorder:low" in running.node)
    erp.in_transaction = True
    erp.delete("plenty", "stock")
    until(lambda: "the end of a transaction" in said(running) or "reorder:plenty" in running.node)
    until(lambda: awaited(running) == ("transaction", "reorder"))
    erp.put("moved", "stock", sku="plenty", quantity=9)
    erp.put("low", "stock", quantity=7)
    until(lambda: "stock:moved" in running.node)
    erp.in_transaction = False
    until(lambda: "reorder:low" not in running.node)
    assert derived_changes(running) == [("create", "low"), ("delete", "low")]


def test_a_backlog_of_changes_is_read_before_anything_is_computed(hub, erp, monkeypatch):
    monkeypatch.setattr("crdtsync.hub.stages.derived.sources.RECORDS_AT_ONCE", 1)
    monkeypatch.setattr("crdtsync.hub.stages.derived.derivation.RECORDS_AT_ONCE", 1, raising=False)
    erp.may_scan.set()
    running = ready(hub(hub_file()))
    until(lambda: "reorder:low" in running.node)
    pipeline = running.pipeline
    with pipeline.lock:  # three pages of the change log, between which nothing may be computed
        running.node.delete("stock:plenty")
        merging._merge(pipeline, "stock", {"plenty": 0}, all_fields=False)
        for key, values in (("moved", {"sku": "plenty", "quantity": 9}), ("low", {"quantity": 7})):
            running.node.map(f"stock:{key}").update(values)
            merging._merge(pipeline, "stock", {key: 0}, all_fields=False)
    until(lambda: "reorder:low" not in running.node)
    assert derived_changes(running) == [("create", "low"), ("delete", "low")]


def test_a_first_query_with_a_misspelled_field_asks_for_nothing(hub, erp):
    erp.may_scan.set()
    running = hub(hub_file(REORDER.replace("quantity", "quantiy")))
    until(lambda: "No record of stock has the field 'quantiy'" in said(running))
    assert "is not applied" in said(running) and not derived_changes(running)


def test_records_that_services_wrote_before_the_start_are_merged_first(hub, monkeypatch):
    monkeypatch.setattr("crdtsync.hub.runtime.merging.BATCH_SIZE", 2)
    running = hub("[entities.other]")
    running.stop()
    running.node.update_many({f"product:{sku}": {"name": sku} for sku in ("low", "plenty")})
    running.node.update_many(
        {f"stock:{n}": {"sku": "plenty" if n > 90 else "low", "quantity": n // 90} for n in range(100)}
    )
    running = hub(SOURCES + entity("reorder", '"id"', REORDER))
    until(lambda: "stock" not in running.context.progress.unfollowed and "reorder:low" in running.node)
    assert derived_changes(running) == [("create", "low")]


def test_links_that_arrive_during_a_scan_of_several_pages_do_not_count_as_merged(hub, monkeypatch):
    running, merged = hub("[entities.stock]"), []
    pipeline, progress = running.pipeline, running.context.progress
    monkeypatch.setattr(link_follower, "BATCH_SIZE", 2)
    monkeypatch.setattr(link_follower, "ROUND_LINKS", 2)
    monkeypatch.setattr(LinkFollower, "_merge", lambda self, due: merged.extend(chain(*due.values())))

    def arrive(*keys):
        for key in keys:
            pipeline.state.rows.put(f"{state.entity_prefix('stock')}l/erp/{key}", 1)

    with closing(LinkFollower(pipeline, print).run(Worker(running.context, "links", list))) as steps:
        next(steps)
        arrive("a", "b", "c")
        next(steps)
        assert merged == ["a", "b"]
        clock.sleep(1)
        arrive("late")
        arrived_at = pipeline.clock.monotonic()
        for _ in range(10):
            next(steps)
            if progress.merged_links.has_reached("stock", arrived_at):
                break
        assert merged == ["a", "b", "c", "late"]
        assert progress.merged_links.has_reached("stock", arrived_at)


@pytest.mark.long
def test_a_backfill_on_another_node_is_merged_first(crdtsync_cluster, hub, erp, monkeypatch):
    first, second = crdtsync_cluster(2)
    ready_links, may_merge = LinkFollower._ready, threading.Event()

    def merge_stock_late(self, feed, unfinished):
        return ready_links(self, feed, unfinished) if feed.entity != "stock" or may_merge.is_set() else []

    monkeypatch.setattr(LinkFollower, "_ready", merge_stock_late)
    text = hub_file(erp_nodes=f'nodes = ["{second.name}"]', other_nodes=f'nodes = ["{first.name}"]')
    hubs = [hub(text, node=first), hub(text, node=second)]
    standings = [(True, {"out"}), (False, {"erp"})]  # before they have heard of each other, both may merge
    until(lambda: [(each.pipeline.merging, each.pipeline.layouts.standing.systems) for each in hubs] == standings)
    erp.may_scan.set()
    ready(hubs[1])
    until(lambda: awaited(hubs[0]) == ("merging", "stock") or "reorder:plenty" in first)
    may_merge.set()
    until(lambda: "reorder:low" in first)
    assert derived_changes(hubs[0]) == [("create", "low")]
