"""A node fails, is cut off or is suspended, and another takes its roles over."""

import json
from contextlib import closing
from http.client import HTTPConnection

import pytest

from crdtsync import Node, errors
from crdtsync.devtools.hub_sim.systems import Cache
from crdtsync.hub.kit.terms import Term
from crdtsync.hub.operations import undo
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.recovery.restored_hub import RESTORED
from crdtsync.hub.stages.gate.gate import Gate
from crdtsync.hub.stages.outbound.backlog import ChangedRows
from crdtsync.hub.stages.outbound.delivery import Interrupted
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from crdtsync.hub.store import state
from tests.hub import helpers
from tests.hub.losses.site import execute, flow, rows

THREE_NODES = 'nodes = ["a", "b", "c"]'
FAMILY = """
CREATE TABLE people (id TEXT PRIMARY KEY);
CREATE TABLE orders (id TEXT PRIMARY KEY, person TEXT REFERENCES people);
"""
REFUSAL = "CREATE TRIGGER refusal BEFORE INSERT ON people WHEN new.id = 'bea' BEGIN SELECT RAISE(ABORT, 'No.'); END"


@pytest.mark.long
def test_a_message_is_acknowledged_only_once_a_standby_has_it(site):
    broker = site.broker("queue")
    site.start(flow("queue", "in"), systems=THREE_NODES, nodes="abc")
    broker.send(id="1", name="Lamp")
    site.until(lambda: not broker.waiting, 0.5)
    site.cluster.partition("a")
    broker.send(id="2", name="Desk")
    site.until(lambda: site.record("2"))
    site.wait(1)
    site.kill("a")
    site.until(lambda: site.record("1") and site.record("2") and not broker.waiting)


@pytest.mark.long
def test_a_standby_that_cannot_be_called_confirms_by_its_heartbeats(site, monkeypatch):
    def refuse(*_, **__):
        raise errors.Unreachable("A firewall is in the way.")

    broker = site.broker("queue")
    site.start(flow("queue", "in"), systems=THREE_NODES, nodes="abc")
    monkeypatch.setattr(Node, "call", refuse)
    broker.send(id="1", name="Lamp")
    site.until(lambda: not broker.waiting, 10)


@pytest.mark.long
def test_an_edit_that_a_node_takes_while_it_is_cut_off_survives_a_rename_by_its_successor(site):
    broker, erp = site.broker("queue"), site.database("erp")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("queue", "in") + flow("erp", "in"), systems=THREE_NODES, nodes="abc")
    site.cluster.partition("a")
    broker.send(id="1", price=11)
    site.until(lambda: site.hubs["b"].roles and not site.hubs["a"].roles)
    site.wait(3)
    execute(erp, "UPDATE items SET id = '2'")
    site.wait(3)
    site.cluster.heal()
    site.wait(10)
    assert (site.record("1"), site.record("2")) == (None, {"name": "Lamp", "price": 11})


@pytest.mark.long
@pytest.mark.parametrize("lamp", ["1", "5"], ids=["while no key changes", "while a move is open"])
def test_a_node_that_is_cut_off_creates_no_row_that_its_successor_takes_for_another(site, lamp):
    """The branch's log is slow, so the successor reads the ERP's changes first."""
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("erp", "in") + flow("branch"), systems=THREE_NODES, nodes="abc")
    branch.log_delay = 40
    execute(erp, f"UPDATE items SET id = '{lamp}'")
    site.until(lambda: rows(branch) == [(lamp, "Lamp", 10)])
    site.cluster.partition("a")
    execute(erp, "INSERT INTO items VALUES ('2', 'Desk', 20)")
    site.until(lambda: site.record("2"))
    site.wait(1)
    site.kill("a")
    execute(erp, "UPDATE items SET id = '3' WHERE name = 'Desk'")
    execute(erp, "INSERT INTO items VALUES ('2', 'Chair', 30)")
    site.until(lambda: any("Desk" in row for row in rows(branch)), 60)
    execute(branch, "UPDATE items SET price = 21 WHERE name = 'Desk'")
    site.until(lambda: site.record("3"), 60)
    branch.log_delay = 0
    site.wait(45)
    assert rows(branch) == sorted([("2", "Chair", 30), ("3", "Desk", 21), (lamp, "Lamp", 10)])
    assert [site.record(key)["price"] for key in ("2", "3", lamp)] == [30, 21, 10]


@pytest.mark.long
def test_a_parent_that_a_transaction_turns_out_to_need_awaits_a_standby_too(site):
    erp, branch = site.database("erp", FAMILY), site.database("branch", FAMILY)
    execute(branch, REFUSAL)  # so the parent is missing there, and is not due
    execute(erp, "INSERT INTO people VALUES ('ada'), ('bea')")
    execute(erp, "INSERT INTO orders VALUES ('1', 'ada')")
    flows = [flow(system, table=table) for system in ("erp", "branch") for table in ("people", "orders")]
    site.start("".join(flows), entities="[entities.people]\n[entities.orders]\n", systems=THREE_NODES, nodes="abc")
    site.until(lambda: rows(branch, "orders") and site.letters())
    execute(branch, "DROP TRIGGER refusal")
    site.cluster.partition("a")
    execute(erp, "UPDATE orders SET person = 'bea'")
    site.wait(1)
    assert (rows(branch, "people"), rows(branch, "orders")) == ([("ada",)], [("1", "ada")])
    site.cluster.heal()
    site.until(lambda: rows(branch, "orders") == [("1", "bea")] and not site.letters())


@pytest.mark.long
def test_a_node_whose_standby_is_down_says_that_it_waits_and_then_creates_rows_alone(site):
    erp, branch = site.database("erp"), site.database("branch")
    site.start(flow("erp", "in") + flow("branch"), nodes="ab")
    site.kill("b")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.wait(5)
    tasks = site.store.rows.get(state.HEARTBEATS + "a")["workers"].values()
    assert [each["waiting_for"]["condition"] for each in tasks if each.get("waiting_for")] == ["standby"]
    assert not rows(branch)
    site.until(lambda: rows(branch))
    execute(erp, "INSERT INTO items VALUES ('2', 'Desk', 20)")
    site.until(lambda: len(rows(branch)) == 2, 2)


@pytest.mark.long
def test_a_node_that_reaches_no_other_keeps_messages_and_new_rows_waiting_until_the_other_is_evicted(site):
    broker, erp = site.broker("queue"), site.database("erp")
    site.start(flow("queue", "in") + flow("erp"), systems="quorum = true", nodes="ab")
    site.kill("b")
    site.wait(30)
    broker.send(id="1", name="Lamp", price=10)
    site.wait(60)
    assert (len(broker.waiting), rows(erp)) == (1, [])
    assert "crdtsync evict" in str(site.status())
    site.cluster.node("a").evict("b", force=True)
    site.until(lambda: rows(erp) and not broker.waiting)


@pytest.mark.long
def test_a_failed_node_that_returns_without_its_hub_is_a_witness(site):
    broker, erp = site.broker("queue"), site.database("erp")
    site.start(flow("queue", "in") + flow("erp"), systems="quorum = true", nodes="ab")
    site.kill("b")
    site.wait(30)
    broker.send(id="1", name="Lamp", price=10)
    site.cluster.start("b")
    site.until(lambda: rows(erp) and not broker.waiting)


@pytest.mark.long
@pytest.mark.parametrize("direction", ["out", "both"])
def test_a_node_that_reaches_no_other_sends_no_update_until_the_other_is_back(site, direction):
    erp, copy = site.database("erp"), site.database("copy")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("erp", "in") + flow("copy", direction), systems="quorum = true", nodes="ab")
    site.cluster.partition("b")
    execute(erp, "UPDATE items SET price = 11")
    site.wait(60)
    assert rows(copy) == [("1", "Lamp", 10)] and "crdtsync evict" in str(site.status())
    site.cluster.heal()
    site.until(lambda: rows(copy) == [("1", "Lamp", 11)])


@pytest.mark.long
def test_a_witness_stands_in_for_the_failed_node(site):
    broker, erp = site.broker("queue"), site.database("erp")
    flows = flow("queue", "in") + flow("erp")
    site.start(flows, systems=THREE_NODES, nodes="abc")
    site.start(flows, systems=THREE_NODES, nodes="ab")
    site.kill("a")
    broker.send(id="1", name="Lamp", price=10)
    site.until(lambda: rows(erp) and not broker.waiting, 12)
    site.wait(30)
    broker.send(id="2", name="Desk", price=20)
    site.until(lambda: len(rows(erp)) == 2 and not broker.waiting, 2)


@pytest.mark.long
@pytest.mark.parametrize("direction", ["out", "both"])
def test_a_successor_writes_no_older_value_than_the_failed_node_has(site, direction):
    erp, copy = site.database("erp"), site.database("copy")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("erp", "in") + flow("copy", direction), systems=THREE_NODES, nodes="abc")
    site.time.may_step = lambda task: not task.name.startswith(("out/", "writer/"))
    execute(erp, "UPDATE items SET price = 11")
    site.wait(1)
    site.cluster.partition("a")
    execute(erp, "UPDATE items SET price = 12")
    site.wait(0.5)
    site.time.may_step = lambda task: True
    site.wait(1)
    site.kill("a")
    erp.log_delay = 15
    execute(erp, "UPDATE items SET name = 'Torch'")
    site.until(lambda: rows(copy) == [("1", "Torch", 12)], 60)
    prices = [change.after["price"] for change in copy.journal if change.table == "items"]
    assert prices == sorted(prices)
    assert site.conflicts() == []


@pytest.mark.long
def test_an_increment_counts_once_although_the_log_of_its_delivery_is_lost(site):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 100)")
    counted = '[entities.items]\nfields = { name = "lww", price = { merge = "sum", type = "integer" } }\n'
    site.start(flow("erp", "in") + flow("branch"), entities=counted, systems=THREE_NODES, nodes="abc")
    site.cluster.partition("a")
    execute(erp, "UPDATE items SET price = price + 5")
    site.wait(1)
    site.kill("a")
    branch.lose_log()
    site.wait(30)
    if site.conflicts():
        site.answer("merge")
    site.wait(10)
    assert rows(branch) == [("1", "Lamp", 105)]


@pytest.mark.long
def test_a_row_that_an_unheard_successor_has_copied_does_not_return_after_its_deletion(site):
    erp, branch = site.database("erp"), site.database("branch")
    flows = flow("erp") + flow("branch")
    site.start(flows, nodes="ab")
    site.kill("a")
    branch.go_down()
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.until(lambda: site.record("1"))
    erp.go_down()
    execute(erp, "DELETE FROM items")
    site.wait(1)
    branch.come_up()
    site.until(lambda: rows(branch))
    site.kill("b")
    erp.come_up()
    site.cluster.start("a")
    site.start(flows, nodes="a")
    site.wait(30)
    assert rows(erp) == rows(branch) == []


@pytest.mark.long
def test_a_successor_finds_the_log_that_a_node_has_read_while_it_was_cut_off(site, caplog):
    erp = site.database("erp")
    slow = '[hub]\nfailover_after = "80s"\n[entities.items]\n'
    site.start(flow("erp", "in"), entities=slow, systems=THREE_NODES, nodes="abc")
    site.cluster.partition("a")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.wait(70)
    site.kill("a")
    site.until(lambda: site.record("1"), 60)
    assert "is verified at once" not in caplog.text


@pytest.mark.long
@pytest.mark.parametrize(
    ("nodes", "systems", "writers"), [("abc", "", "b"), ("ab", "quorum = true", "a"), ("abc", "quorum = false", "ab")]
)
def test_without_a_list_of_nodes_only_a_majority_of_the_hubs_runs_a_system(site, nodes, systems, writers):
    site.database("erp")
    site.start(flow("erp"), systems=systems, nodes=nodes)
    site.cluster.partition("a")
    site.wait(30)
    assert "".join(name for name, hub in site.hubs.items() if "erp" in hub.roles) == writers


@pytest.mark.long
def test_the_second_of_two_hubs_takes_over_once_the_first_is_evicted(site):
    site.database("erp")
    site.start(flow("erp"), systems="quorum = true", nodes="ab")
    site.kill("a")
    site.wait(30)
    assert not site.hubs["b"].roles
    site.cluster.node("b").evict("a", force=True)
    site.until(lambda: "erp" in site.hubs["b"].roles)


@pytest.mark.long
def test_an_undo_waits_until_the_failed_node_is_evicted(site):
    site.database("erp")
    site.start(flow("erp"), nodes="abc")
    site.kill("a")
    site.until(lambda: site.hubs["b"].roles)
    site.wait(2)
    with pytest.raises(Rejected, match="node a has failed"), undo.plan(site.store, Selection(system="erp", since=1)):
        pass
    site.cluster.node("b").evict("a", force=True)
    site.wait(10)
    with undo.plan(site.store, Selection(system="erp", since=site.store.clock.time())) as plan:
        assert plan.is_empty


def test_a_term_ends_while_the_machine_is_suspended(site):
    clock = site.time.clock()
    term = Term("erp", 1, until=clock.monotonic() + 5, clock=clock)
    clock.skew += 3  # as by a time server
    term.extend(clock.monotonic() + 5)
    site.wait(4)
    assert not term.is_over
    clock.skew += 60  # the monotonic clock has stood still
    term.extend(clock.monotonic() + 5)
    assert term.is_over


@pytest.mark.long
def test_a_node_that_wakes_after_it_has_planned_a_batch_does_not_send_it(site, monkeypatch):
    erp, cache = site.database("erp"), Cache(site.network)
    site.network["cache"] = cache
    site.start(flow("erp", "in") + flow("cache", "out"), systems=THREE_NODES, nodes="abc")
    write, late = Gate.write, []

    def suspend_first(gate, connector, *arguments):
        monkeypatch.setattr(Gate, "write", write)
        connector.clock.skew += 60
        return write(gate, connector, *arguments)

    monkeypatch.setattr(Gate, "write", suspend_first)
    site.network.after_call = lambda call: late.append(call.connector.term.is_over) if call.method == "write" else None
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.until(lambda: late)
    assert late == [False]


@pytest.mark.long
def test_a_webhook_is_accepted_only_once_a_standby_has_it(crdtsync_cluster, hub, systems):
    """With real threads, as the listener has."""
    cluster = crdtsync_cluster(2)
    text = (
        '[hub]\nlisten = "127.0.0.1:0"\n[entities.item]' + helpers.system("shop", "Shop") + helpers.flow("shop", "in")
    )
    first, second = (hub(text, node=node) for node in cluster)
    rows = first.pipeline.state.rows
    helpers.until(lambda: first.node.name in rows.get(state.HEARTBEATS + second.node.name, {}).get("seen", ()))
    helpers.until(lambda: not first.pipeline.layouts.standing.alone)

    def post(id):
        with closing(HTTPConnection(first.address, timeout=20)) as connection:
            connection.request("POST", "/hooks/shop", json.dumps({"id": id, "data": {"id": id}}))
            return connection.getresponse().status

    helpers.until(lambda: post("1") == 200)
    cluster.partition(0)
    assert post("2") == 503
    cluster.heal()
    helpers.until(lambda: post("2") == 200)


@pytest.mark.long
def test_a_restarted_flow_finds_a_record_that_another_flow_has_written_first(site, monkeypatch):
    """That flow's note in the record replaces the event that the feed has of it."""
    erp, branch, depot = (site.database(name) for name in ("erp", "branch", "depot"))
    flows = "".join(flow(name, extra="verify_every = 0") for name in ("erp", "branch", "depot"))
    slow, take = set(), ChangedRows.take
    monkeypatch.setattr(ChangedRows, "take", lambda self: None if self._flow.system in slow else take(self))

    def interrupt(loop, batch):
        if any(part.items for part in batch.parts.values()):
            slow.add("branch")
            raise Interrupted

    site.start(flows)
    slow.add("depot")
    with monkeypatch.context() as patch:  # the hub ends between the plan of the branch's insert and its result
        patch.setattr(DeliveryLoop, "_write", interrupt)
        execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
        site.until(lambda: "branch" in slow)
    site.start(flows)
    for name, database in ("depot", depot), ("branch", branch):
        slow.remove(name)
        site.until(lambda database=database: rows(database) == rows(erp))
        site.store.node.local.store.checkpoint()


@pytest.mark.long
def test_hubs_that_first_start_together_do_not_take_each_others_marks_for_a_restore(site):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("erp", extra="verify_every = 0") + flow("branch", extra="verify_every = 0"), nodes="ab")
    assert site.store.rows.get(RESTORED) is None
    assert rows(branch) == rows(erp) and not site.conflicts()
