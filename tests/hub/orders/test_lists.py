"""`each`, on the documents of a system in memory and of the HTTP connector."""

import itertools
from datetime import UTC, datetime

import pytest
import urllib3

import crdtsync
import crdtsync.hub
from crdtsync.hub.connector import Event
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.operations import verify
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from tests.hub import fakes
from tests.hub.helpers import flow, ready, system
from tests.hub.idleness import settle
from tests.hub.orders.cycle import LIST_FLOW, letters
from tests.system.integration.waiting import eventually

ENTITIES = "[entities.receipt]\n[entities.receipt_item]\nfields = { quantity.type = 'integer' }\n"
HEADER = flow("till", "in", 'resource = "receipts"\nmap = { state = "state" }', entity="receipt")


class Coarse(fakes.Shop):
    coarse_versions = True


def receipt(version, state="open", current=False, **quantities):
    items = [{"position": sku, "sku": sku, "quantity": quantity} for sku, quantity in quantities.items()]
    data = {"id": 1, "state": state, "time": "noon", "items": items}
    return Event("receipts", data, time=1_700_000_000 + version, version=version, current=current)


class Till:
    """The stages, without threads."""

    def __init__(self, node, kind="tests.hub.fakes:Log", header=HEADER, entities=ENTITIES):
        self.node, text = node, f'{entities}[systems.till]\ntype = "{kind}"\n{header}{LIST_FLOW}'
        self.pipeline = Pipeline(node, crdtsync.hub.parse(text))
        self._intake = Intake(self.pipeline, "till")

    def send(self, *events):
        self._intake.apply(list(events), Origin("inbox", 1_800_000_000))
        return items(self.node)


def items(node):
    return {item.value["sku"]: item.value["quantity"] for item in node.items("receipt_item:")}


@pytest.fixture
def node(tmp_path):
    with crdtsync.open(tmp_path / "node") as node:
        yield node


@pytest.mark.parametrize("header", [HEADER, ""])
def test_elements_come_change_and_go_with_their_document(node, header):
    till = Till(node, header=header)
    assert till.send(receipt(1, a=1, b=2)) == {"a": 1, "b": 2}
    assert node.get("receipt_item:1/a") == {"sku": "a", "quantity": 1, "sold_at": "noon"}
    assert till.send(receipt(3, a=5, c=1)) == {"a": 5, "c": 1}
    assert till.send(receipt(2, a=1, b=2, d=4), receipt(1, a=1, b=2)) == {"a": 5, "c": 1}
    assert till.send(Event("receipts", {"id": 1, "state": "paid"}, version=4)) == {"a": 5, "c": 1}
    assert till.send(receipt(5, b=2)) == {"b": 2}
    assert till.send(Event("receipts", {"id": 1}, deleted=True, version=7), receipt(6, b=2, e=1)) == {}


@pytest.mark.long
def test_the_order_of_arrival_makes_no_difference(tmp_path):
    states = [("open", {"a": 1, "b": 1}), ("edited", {"a": 2}), ("paid", {"b": 3, "c": 1})]
    for number, order in enumerate(itertools.permutations(range(3))):
        with crdtsync.open(tmp_path / str(number)) as node:
            till = Till(node, f"{__name__}:Coarse")
            for version in (*order, *order):
                till.send(receipt(version, states[version][0], **states[version][1]))
            assert (node.get("receipt:1"), items(node)) == ({"state": "paid"}, {"b": 3, "c": 1})


def test_a_read_settles_the_states_of_one_second(node):
    till = Till(node, f"{__name__}:Coarse")
    assert till.send(receipt(1, "second", a=2), receipt(1, "first", a=1)) == {"a": 1}
    assert till.send(receipt(1, "second", a=2)) == {"a": 1}  # a repeat
    assert till.send(receipt(1, "second", current=True, a=2)) == {"a": 2}
    assert till.send(receipt(1, "earliest", a=3, c=1)) == {"a": 2}
    assert node.get("receipt:1") == {"state": "second"}


def test_only_a_read_deletes_an_element_of_the_same_second(node):
    till = Till(node, f"{__name__}:Coarse")
    assert till.send(receipt(1, "second", a=1, b=1), receipt(1, "first", a=1)) == {"a": 1, "b": 1}
    assert node.get("receipt:1") == {"state": "second"}
    assert till.send(receipt(1, "third", current=True, a=1)) == {"a": 1}


@pytest.mark.parametrize(
    ("item", "reason"),
    [
        ({"position": "b", "quantity": "many"}, "The value 'many' of `quantity`"),
        ({"quantity": 1}, "has no key"),
        ("text", "has no key"),
        ({"position": "a"}, "have the key '1/a'"),
    ],
)
def test_one_bad_element_quarantines_all_of_its_document(node, item, reason):
    till, event = Till(node), receipt(1, a=1)
    event.data["items"].append(item)
    assert till.send(event) == {}
    assert "receipt:1" not in node
    (letter,) = letters(till)
    assert reason in letter["reason"]
    assert till.send(receipt(2, a=1)) == {"a": 1}


def test_an_element_that_a_rule_refuses_is_tried_with_each_state(node):
    till = Till(node, entities=ENTITIES + "rules = { few = 'quantity < `10`' }\n")
    assert till.send(receipt(1, a=1, b=10), receipt(2, "paid", a=1, b=10)) == {"a": 1}
    assert len(letters(till)) == 2


@pytest.mark.long
def test_documents_that_do_not_fit_into_one_batch_of_the_store(node):
    events = [receipt(1, **{f"{id}-{line}": 1 for line in range(4000 if id == 9 else 190)}) for id in range(30)]
    for id, event in enumerate(events):
        event.data["id"] = id
    till = Till(node)
    assert len(till.send(*events)) == 29 * 190 + 4000
    assert letters(till) == []


def test_a_document_that_is_left_out_has_no_elements(node):
    till = Till(node, header=HEADER + "where = \"state == 'paid'\"\n")
    assert till.send(receipt(1, a=1)) == {}
    assert till.send(receipt(2, "paid", a=1)) == {"a": 1}


def test_one_backfill_reads_the_lists_too_and_verification_repairs_them(hub, systems):
    till = systems["till"]
    for id in range(3):
        till.put(id, "receipts", state="open", items=[{"position": 1, "sku": f"s{id}", "quantity": 1}])
    text = ENTITIES + system("till") + HEADER + "verify_every = 0\n"
    ready(hub(text)).stop()
    till.calls.clear()
    running = ready(hub(text + LIST_FLOW))
    settle(running)
    assert items(running.node) == {"s0": 1, "s1": 1, "s2": 1}
    assert till.calls == [("scan", 0)]

    till.records["receipts", 1] |= {"state": "paid", "items": []}
    (report,) = verify.verify(running.pipeline.state)
    assert report["flow"] == "till.receipt.receipts"
    assert items(running.node) == {"s0": 1, "s2": 1}

    till.records["receipts", 0]["items"] = [{"position": 1, "sku": "s0", "quantity": 7}]  # and nothing else of it
    till.records["receipts", 2]["items"] = []
    (report,) = verify.verify(running.pipeline.state)
    assert (items(running.node), report["drift"]) == ({"s0": 7}, 0)


def unchanged(values, element):
    return values


def with_a_stamp(values, element):
    return values | {"read_at": datetime.now(UTC).isoformat()}


@pytest.mark.parametrize(("transform", "quantity"), [("unchanged", 7), ("with_a_stamp", 1)])
def test_transformed_elements_are_verified_unless_they_always_differ(hub, systems, transform, quantity):
    till = systems["till"]
    till.put(0, "receipts", state="open", items=[{"position": 1, "sku": "a", "quantity": 1}])
    lists = f'{LIST_FLOW}transform = "{__name__}:{transform}"\n'
    running = ready(hub(ENTITIES + system("till") + HEADER + "verify_every = 0\n" + lists))
    till.records["receipts", 0]["items"] = [{"position": 1, "sku": "a", "quantity": 7}]
    (report,) = verify.verify(running.pipeline.state)
    assert (items(running.node), report["drift"]) == ({"a": quantity}, 0)


@pytest.mark.parametrize("header", [HEADER, ""])
def test_documents_that_arrive_by_http(hub, header):
    till = '[hub]\nlisten = "127.0.0.1:0"\n[systems.till]\ntype = "http"\nwebhook_token = "a-token-of-the-till"\n'
    running = hub(till + ENTITIES + header + LIST_FLOW)

    def send(body):
        url, headers = f"http://{running.address}/hooks/till/receipts", {"Authorization": "Bearer a-token-of-the-till"}
        assert urllib3.request("POST", url, json=body, headers=headers).status == 200

    send(receipt(1, a=1, b=2).data)
    eventually(lambda: items(running.node), {"a": 1, "b": 2})
    send([receipt(2, a=5).data, receipt(3, a=1, b=2).data, receipt(4, a=1, c=3).data])
    eventually(lambda: items(running.node), {"a": 1, "c": 3})
    send([receipt(5, d=1).data, receipt(6, e=1).data, receipt(7, d=1).data])
    eventually(lambda: items(running.node), {"d": 1})
    send({"type": "receipts.deleted", "timestamp": datetime.now(UTC).isoformat(), "data": {"id": 1}})
    eventually(lambda: items(running.node), {})
    assert letters(running) == []
