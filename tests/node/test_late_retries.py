"""A retry counts once however many writes have come between, and at whichever node it arrives."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path

import pytest

import crdtsync
from crdtsync import Node
from crdtsync.datatypes import pncounter
from crdtsync.datatypes.uploads import HEAD
from crdtsync.errors import BatchMisuse
from crdtsync.node.light import upkeep
from crdtsync.rows import request_ids
from crdtsync.rows.keys import top
from crdtsync.rows.txn import first_live
from tests.node.test_idempotency import sell
from tests.system.integration.waiting import until

CLIENT = "ab" * 12


def pair(open_node: Callable[..., Node], **settings: object) -> tuple[Node, Node]:
    first = open_node("a", name="a", listen="127.0.0.1:0", **settings)
    return first, open_node("b", name="b", listen="127.0.0.1:0", join=[first.address], **settings)


def generated(node: Node, number: int, client: str = CLIENT) -> str:
    """Return the id that an OutcomeUnknown has if a client has sent a write to this node."""
    return request_ids.pinned(f"{client}-{number}", node.local.request_scope)


def test_a_chosen_id_outlasts_the_nodes_table_and_keeps_its_result() -> None:
    with crdtsync.open(None, requests_kept=2) as node:
        add = [(pncounter.ADD_AND_GET, top("n", pncounter.CODE), 5)]
        results = [node.local.apply_batch("default", add, id) for id in "abca"]
        assert [(each.result, each.repeated) for each in results] == [(5, False), (10, False), (15, False), (5, True)]
        assert list(node.items()) == [("n", "pncounter", 15)]
        with pytest.raises(BatchMisuse, match="other operations"):
            sell(node, "b")


def test_a_large_batch_of_records_has_its_receipt() -> None:
    with crdtsync.open(None, requests_kept=1) as node:
        for id in "aba":
            with node.batch(request_id=id) as batch:
                for number in range(300):
                    node.lwwregister(f"k{number}").set(id)
        assert batch.repeated and {item.value for item in node.items()} == {"b"}


def test_a_generated_id_that_was_evicted_is_refused_even_after_a_restart(tmp_path: Path) -> None:
    with crdtsync.open(tmp_path, requests_kept=2) as node:
        for number in range(1, 5):
            sell(node, generated(node, number))
    with crdtsync.open(tmp_path, requests_kept=2) as node, crdtsync.serve(node) as server:
        with crdtsync.connect(server.address) as client:
            for writer in (node, client):
                with pytest.raises(BatchMisuse, match="too late"):
                    sell(writer, generated(node, 2))
        ids = generated(node, 4), generated(node, 5), generated(node, 1, "cd" * 12)
        assert [sell(node, id).repeated for id in ids] == [1, 0, 0]
        assert node.pncounter("stock").value == -6


def test_the_id_of_an_unknown_outcome_goes_only_to_its_node(open_node: Callable[..., Node]) -> None:
    first, second = pair(open_node)
    id = generated(first, 1)
    sell(first, id)
    with pytest.raises(BatchMisuse, match="went to another node"):
        sell(second, id)

    def repeat(*addresses: str) -> bool:
        with crdtsync.connect(list(addresses), attempts=3) as client, client.batch(request_id=id) as batch:
            client.pncounter("stock").decrement()
            client.orset("orders").add(id)
        return batch.repeated

    with crdtsync.serve(first) as right, crdtsync.serve(second) as wrong:
        with pytest.raises(BatchMisuse, match="went to another node"):
            repeat(wrong.address)
        assert repeat(wrong.address, right.address)
    second.wait_for(first.token(), 20)
    assert second.pncounter("stock").value == -1


def test_a_chosen_id_that_looks_generated_is_kept_like_any_other() -> None:
    order = "507f1f77bcf86cd799439011"
    with crdtsync.open(None, requests_kept=1) as node:
        assert [sell(node, f"{order}-{line}").repeated for line in (2, 3, 1, 2)] == [False, False, False, True]


@pytest.mark.parametrize("resets", [False, True])
def test_two_nodes_that_apply_one_id_at_once_count_it_once(open_node: Callable[..., Node], resets: bool) -> None:
    nodes = pair(open_node)
    for node in nodes:
        node.pncounter("stock").increment(50)
    until(lambda: [node.pncounter("stock").value for node in nodes] == [100, 100], 30)
    with nodes[0].hold_replication(), nodes[1].hold_replication():
        for node in nodes:
            with node.batch(request_id="order-1") as batch:
                if resets:
                    node.delete("stock")
                node.pncounter("stock").decrement(2)
                node.pncounter("stock").decrement(1)
                node.map("totals").pncounter("sold").increment(3)
            assert not batch.repeated
    expected = (-3 if resets else 97, {"sold": 3})
    until(lambda: sum(node.local.store.counters["uploads_repaired"] for node in nodes), 30)
    until(lambda: all((node.get("stock"), node.get("totals")) == expected for node in nodes), 30)


def test_an_id_is_free_again_after_request_age_max(open_node: Callable[..., Node], monkeypatch) -> None:
    monkeypatch.setattr(upkeep, "SWEEP_REST", 0.05)
    first, second = pair(open_node, request_age_max=0.2)
    sell(first, "order-1")
    until(lambda: not sell(first, "order-1").repeated, 30)

    def is_swept() -> bool:
        with first.local.store.lock:
            return first_live(first.local.read("default"), HEAD) is None

    until(is_swept, 30)
    second.wait_for(first.token(), 20)
    assert second.pncounter("stock").value == -2


@pytest.mark.parametrize("has_peers", [False, True])
def test_after_a_power_cut_only_a_node_without_peers_takes_a_generated_id(tmp_path, monkeypatch, has_peers) -> None:
    """A peer may have the first attempt although the node's own log has lost it."""
    settings = {"listen": "127.0.0.1:0"} if has_peers else {}
    with crdtsync.open(tmp_path, **settings) as node:
        before_restart, before_power_cut = generated(node, 1), generated(node, 2)
    with crdtsync.open(tmp_path, **settings) as node:
        sell(node, before_restart)
    monkeypatch.setattr("crdtsync.node.local.boot_mark", lambda: "another boot")
    with crdtsync.open(tmp_path, **settings) as node, crdtsync.serve(node) as server:
        with crdtsync.connect(server.address) as client:
            for writer in (node, client):
                with pytest.raises(BatchMisuse, match="machine has restarted") if has_peers else nullcontext():
                    sell(writer, before_power_cut)
        assert node.pncounter("stock").value == (-1 if has_peers else -2)
