"""The change log: what it records, how long it keeps that, and how one-way flows deliver from it."""

import base64
import os
from collections import Counter
from contextlib import closing
from decimal import Decimal

import pytest

import crdtsync
from crdtsync.hub import parse
from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.mapping.large import RECORD_BYTES_MAX
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.operations import actions
from crdtsync.hub.operations.status import status
from crdtsync.hub.records.stored import is_settled, read_version
from crdtsync.hub.runtime.upkeep.retention import Retainer
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.outbound.backlog import Backlog
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import change_log, cursors
from crdtsync.hub.store.pii import is_sealed
from crdtsync.hub.tasks.steps import Signal
from crdtsync.service.server import serve
from tests.hub.clock import clock
from tests.hub.helpers import flow, next_due, ready, rows, system, until, worker_for
from tests.hub.idleness import settle

EMAIL = "ada@example.org"
PII_KEY = f'pii_key = "{base64.b64encode(bytes(32)).decode()}"'
BATCH = 10
CACHE = "cache.item"


def hub_file(hub="", fields="", kind="Log", direction="in", nodes=""):
    systems = system("erp", kind, nodes) + system("cache", "Log", nodes)
    flows = flow("erp", direction) + flow("cache", "out", f"batch_size = {BATCH}")
    return f"[hub]\n{hub}\n[entities.item.fields]\n{fields}\n{systems}{flows}"


def logged(pipeline):
    return list(pipeline.change_log.changes("item"))


def summary(changes):
    return [(change.key, change.kind, change.system, change.old, change.new) for change in changes]


def row_of(pipeline, key):
    return pipeline.state.rows.packed(state.merged_prefix("item"), [key])[0]


# -- what it records


@pytest.mark.parametrize(("kind", "settles"), [("Log", True), ("Shop", False)])
def test_a_change_has_its_values_system_time_transaction_and_correlation(hub, systems, kind, settles):
    running, now = ready(hub(hub_file(kind=kind, direction="both"))), int(clock.time()) - 10
    states = [{"x": 1, "y": None}, {"x": 2, "y": None}, {"x": 2, "y": "set", "z": [1]}, {"x": 2, "y": "set", "z": [1]}]
    for number, values in enumerate([*states, None]):
        labels = {"time": now + number, "transaction": f"t{number}", "correlation": f"c{number}"}
        systems["erp"].emit(Event("", {"id": "K", **(values or {})}, deleted=values is None, **labels))
        settle(running)
        assert is_settled(row_of(running.pipeline, "K")) == (settles and values is not None)
    changes = logged(running.pipeline)
    assert summary(changes) == [
        ("K", "create", "erp", {}, states[0]),
        ("K", "update", "erp", {"x": 1}, {"x": 2}),
        ("K", "update", "erp", {"y": None}, {"y": "set", "z": [1]}),
        ("K", "delete", "erp", states[2], {}),
    ]
    labels = [(change.time, change.transaction, change.correlation) for change in changes]
    assert labels == [(now + number, f"t{number}", f"c{number}") for number in (0, 1, 2, 4)]
    versions = [change.version for change in changes]
    assert versions == sorted(set(versions)) and versions[-1] == read_version(row_of(running.pipeline, "K"))


def test_a_change_names_all_transactions_whose_edits_it_includes(hub, systems):
    running = ready(hub(hub_file(direction="both")))
    systems["erp"].emit(Event("", {"id": "K", "x": 1}, transaction="t1"))
    settle(running)
    systems["erp"].emit(Event("", {"id": "K"}, deleted=True, transaction="t2"))
    systems["erp"].emit(Event("", {"id": "K", "x": 2}, transaction="t3"))
    settle(running)
    named = [(change.transaction, change.other_transactions) for change in logged(running.pipeline)]
    assert named == [("t1", []), ("t3", [("erp", "t2")])]


@pytest.mark.parametrize("kind", ["Log", "Shop"])
def test_edits_by_services_are_logged_and_their_echoes_are_not(hub, systems, kind):
    running, started = ready(hub(hub_file(kind=kind, direction="both"))), clock.time()
    record = running.node.map("item:K")
    for edit in (
        lambda: record.update({"x": 1}),
        lambda: record.update({"x": 2}),
        lambda: running.node.delete("item:K"),
    ):
        edit()
        settle(running)
    changes = logged(running.pipeline)
    assert summary(changes) == [
        ("K", "create", "store", {}, {"x": 1}),
        ("K", "update", "store", {"x": 1}, {"x": 2}),
        ("K", "delete", "store", {"x": 2}, {}),
    ]
    assert all(
        started - 1 < each.time <= clock.time() and each.correlation and not each.transaction for each in changes
    )


@pytest.mark.parametrize("kind", ["Log", "Shop"])
@pytest.mark.parametrize(
    "labels", [{"transaction": None, "correlation": None, "type": None}, {"time": Decimal("1700000000.5")}], ids=str
)
def test_the_log_stays_readable_after_any_event_that_a_connector_may_send(hub, systems, kind, labels):
    running = ready(hub(hub_file(kind=kind, direction="both")))
    for x in (1, 2):
        systems["erp"].emit(Event("", {"id": "K", "x": x}, **labels))
        until(lambda x=x: systems["cache"].get("K", "x") == x)
    assert [(each.new, each.transaction) for each in logged(running.pipeline)] == [({"x": 1}, ""), ({"x": 2}, "")]


def test_a_resolution_is_logged_with_its_conflict(hub, systems):
    running = ready(hub(hub_file(fields='price = { type = "integer", review_above = "10%" }')))
    for price in (100, 200):
        systems["erp"].put("K", price=price)
        settle(running)
    (conflict,) = rows(running, state.OPEN_CONFLICTS)
    actions.resolve(running.pipeline.state, conflict["id"], by="ada", reason="A typo.", value=120)
    _, change = logged(running.pipeline)
    assert summary([change]) == [("K", "update", "resolution", {"price": 100}, {"price": 120})]
    assert change.correlation == f"conflict-{conflict['id']}"


def test_a_movement_is_logged_as_the_levels_before_and_after(hub, systems):
    orders = system("till") + flow("till", "in", 'key = "sku"\nmovements = { field = "stock", sign = -1 }')
    running = ready(hub(hub_file(fields='stock = "ledger"') + orders))
    systems["erp"].put("K", stock=10)
    settle(running)
    sale = systems["till"].emit(Event("", {"id": "1", "sku": "K", "amount": 3}, transaction="t", correlation="c"))
    settle(running)
    running.node.map("item:K").ledger("stock").post("return", 1)
    settle(running)
    changes = logged(running.pipeline)
    assert summary(changes) == [
        ("K", "create", "erp", {}, {"stock": 10}),
        ("K", "update", "till", {"stock": 10}, {"stock": 7}),
        ("K", "update", "store", {"stock": 7}, {"stock": 8}),
    ]
    assert (changes[1].time, changes[1].transaction, changes[1].correlation) == (sale.time, "t", "c")


def test_personal_data_is_sealed_and_forget_erases_it(hub, systems):
    running = ready(hub(hub_file(PII_KEY, 'email = { pii = true }\nage = "lww"')))
    for key, email in (("K", EMAIL), ("L", EMAIL), ("K", "ada@example.com")):
        systems["erp"].put(key, email=email, age=36)
        settle(running)
    created, other, updated = logged(running.pipeline)
    assert "ada@" not in repr([created, other, updated])
    assert is_sealed(updated.new["email"]) and running.pipeline.cipher.unseal(updated.old["email"]) == EMAIL
    actions.forget(running.pipeline.state, "item", "K")
    assert summary(logged(running.pipeline)) == [
        ("K", "create", "erp", None, None),
        *summary([other]),
        ("K", "update", "erp", None, None),
        ("K", "erase", "forget", None, None),
    ]


# -- step by step, without threads


class Steps:
    """A source, the retention and one flow's backlog.  The flow has made its first copy, and reads the log."""

    def __init__(self, node, retention="", copied=True):
        self.pipeline = Pipeline(node, parse(hub_file(f"retention = {{ {retention} }}")))
        self._intake, self._version, self.backlog = Intake(self.pipeline, "erp"), 0, None
        self.restart()
        if copied:
            assert self.drain() == []

    def restart(self):
        self.close()
        self.backlog = Backlog(self.pipeline, self.pipeline.routes[CACHE], Signal())

    def close(self):
        if self.backlog is not None:
            self.backlog.close()

    def change(self, *keys, deleted=False, **values):
        self.apply(dict.fromkeys(keys, {} if deleted else values or {"x": self._version}))

    def apply(self, records):
        """One page of the log.  A record without values is deleted."""
        self._version += 1
        events = [Event("", {"id": key, **data}, not data, version=self._version) for key, data in records.items()]
        self._intake.apply(events, Origin("stream", clock.time()))

    def deliver(self):
        due = next_due(self.backlog)
        self.backlog.commit()
        return due and due.keys

    def drain(self):
        return [key for keys in iter(self.deliver, None) for key in keys]

    def sweep(self):
        Retainer(self.pipeline)._changes(worker_for(self.pipeline))


@pytest.fixture
def steps(crdtsync_node, systems):
    made = []
    yield lambda *arguments, **options: made.append(Steps(crdtsync_node, *arguments, **options)) or made[-1]
    for each in made:
        each.close()


def keys(count, prefix="K"):
    return [f"{prefix}{number:03}" for number in range(count)]


def noise(size):
    return os.urandom(size)  # which does not compress


def test_old_pages_are_removed_and_then_their_segment(steps, monkeypatch):
    hub, now = steps('changes = "1h"'), clock.time()
    for key, age in (("A", 4000), ("B", 3000)):
        monkeypatch.setattr(hub.pipeline.clock, "time", lambda age=age: now - age)
        hub.change(key)
    assert hub.drain() == ["A", "B"]
    for later, kept in ((0, ["B"]), (1000, [])):
        monkeypatch.setattr(hub.pipeline.clock, "time", lambda later=later: now + later)
        hub.sweep()
        assert [change.key for change in logged(hub.pipeline)] == kept
    assert hub.pipeline.change_log.segments() == []
    hub.change("C")
    assert hub.drain() == ["C"]


def test_the_oldest_pages_are_removed_beyond_the_size_limit(steps):
    hub = steps("changes_bytes_max = 35_000")
    for key in keys(10):
        hub.change(key, x=noise(10_000))
    hub.sweep()
    assert [change.key for change in logged(hub.pipeline)] == keys(10)[-3:]


def test_a_flow_that_has_fallen_behind_sends_all_records_and_deletions_again(steps, caplog):
    hub = steps("changes_bytes_max = 1")
    hub.change("KEPT", "GONE")
    assert hub.drain() == ["KEPT", "GONE"]
    hub.sweep()
    assert hub.drain() == [] and not caplog.text
    hub.change("GONE", deleted=True)
    hub.change("NEW")
    hub.sweep()
    assert sorted(hub.drain()) == ["GONE", "KEPT", "NEW"]
    assert f"{CACHE} has fallen behind the change log" in caplog.text and "changes_bytes_max" in caplog.text
    hub.change("NEW")
    assert hub.drain() == ["NEW"]


def test_changes_that_expire_during_the_last_batch_of_a_first_copy_are_sent(steps):
    hub = steps("changes_bytes_max = 1", copied=False)
    hub.change("FIRST")
    assert next_due(hub.backlog).keys == ["FIRST"]  # and then the target is down
    hub.change("LATER")
    hub.sweep()
    hub.backlog.commit()
    assert "LATER" in hub.drain()


def test_a_long_backlog_delivers_each_record_about_once(steps):
    hub = steps()
    for _ in range(20):
        hub.change(*keys(100))
    delivered = hub.drain()
    assert set(delivered) == set(keys(100)) and len(delivered) <= 100 + BATCH


def test_a_record_that_changes_all_the_time_is_not_starved(steps):
    """The flow never catches up, so the record has always changed again by the time that a change of it is read."""
    hub, delivered = steps(), Counter()
    hub.change("HOT", *keys(3 * BATCH))
    for turn in range(30):
        hub.change("HOT", *keys(BATCH, f"T{turn}-"))
        delivered.update(hub.deliver())
    assert delivered.pop("HOT", 0) >= 3
    assert set(delivered.values()) == {1}


def test_a_restart_in_the_middle_of_a_page_repeats_at_most_one_batch(steps):
    hub = steps()
    hub.change(*keys(45))
    assert hub.deliver() + hub.deliver() == keys(45)[:20]
    assert next_due(hub.backlog).keys == keys(45)[20:30]
    hub.restart()
    assert hub.drain() == keys(45)[20:]


@pytest.mark.long
def test_very_large_records_are_logged_and_delivered(steps):
    """The old values of the second page, and those of the last, exceed one batch of the store."""
    hub, size = steps(), RECORD_BYTES_MAX - 100
    large = [{key: {"x": noise(size)} for key in keys(40)} for _ in range(2)]
    pages = [large[0], {key: {"x": 1} for key in keys(40)}, large[1], {key: {} for key in keys(40)}]
    for page in pages:
        hub.apply(page)
    assert set(hub.drain()) == set(keys(40))
    changes, before = logged(hub.pipeline), [{key: {} for key in keys(40)}, *pages[:-1]]
    assert [change.new for change in changes] == [values for page in pages for values in page.values()]
    assert [change.old for change in changes] == [values for page in before for values in page.values()]


def test_a_change_that_exceeds_a_row_is_logged_without_its_values(steps, monkeypatch):
    monkeypatch.setattr(change_log, "ROW_BYTES_MAX", 15_000)
    hub = steps()
    hub.change("K", x=noise(10_000))
    hub.change("K", x=noise(10_000))
    assert summary(logged(hub.pipeline))[1:] == [("K", "update", "erp", None, None)]
    assert hub.drain() == ["K"]


# -- in a running hub


def test_a_failover_overwrites_and_skips_nothing(virtual_cluster, hub, systems):
    cluster, erp, cache = virtual_cluster(2), systems["erp"], systems["cache"]
    file = hub_file('failover_after = "1s"', nodes=f"nodes = {[node.name for node in cluster]}\nquorum = false")
    first, second = (hub(file, node=node) for node in cluster)
    until(lambda: len(first.roles) == 2 and first.pipeline.merging)
    ready(first)
    erp.put("A", x=1)
    until(lambda: cache.get("A") and cursors.load_all(first.pipeline.state))
    actions.pause(first.pipeline.state, CACHE)
    until(lambda: first.workers()[f"out/{CACHE}"]["state"] == "paused")
    erp.put("B", x=1)
    until(lambda: second.node.get("item:B"))
    first.stop()
    erp.put("C", x=1)
    until(lambda: first.node.get("item:C"))
    actions.resume(second.pipeline.state, CACHE)
    until(lambda: cache.get("C"))
    settle(second)
    third = hub(file, node=first.node)
    until(lambda: len(third.roles) == 2 and third.pipeline.merging)
    erp.put("D", x=1)
    until(lambda: cache.get("D") and second.node.get("item:D"))
    assert [write.key for write in cache.writes] == list("ABCD")
    assert [change.key for change in logged(second.pipeline)] == list("ABCD")
    assert len(second.pipeline.change_log.ends("item")) == 3


@pytest.mark.long
@pytest.mark.threads
def test_status_has_the_lag_and_the_freshness_on_a_node_and_through_a_client(hub, systems):
    running = ready(hub(hub_file()))
    settle(running)
    until(lambda: cursors.load_all(running.pipeline.state))

    def refuse(write):
        raise Unavailable("down")

    def shown(store):
        (row,) = [row for row in status(store)["flows"] if row["name"] == CACHE]
        return row["lag"], row["freshness"]

    with closing(serve(running.node, serve="127.0.0.1:0")) as server, crdtsync.connect(server.address) as client:
        stores = [running.pipeline.state, state.State(client)]
        assert [shown(store) for store in stores] == [(0, 0), (0, 0)]
        systems["cache"].answer, began = refuse, clock.time()
        for key in "ABA":
            systems["erp"].put(key, x=len(systems["erp"].log))
        until(lambda: shown(stores[0])[0] == 3 and shown(stores[0])[1] > 0)
        for lag, freshness in map(shown, stores):
            assert lag == 3 and 0 < freshness <= clock.time() - began + 0.001  # the backlog's age, not the cursor's
        systems["cache"].answer = lambda write: None
        until(lambda: [shown(store) for store in stores] == [(0, 0), (0, 0)])
