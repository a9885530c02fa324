"""When terms begin and end, step by step and without a server."""

import time
from types import SimpleNamespace

import pytest

from crdtsync.hub import parse
from crdtsync.hub.connectors.leases.coordinator import Session, View
from crdtsync.hub.rules.roles import MERGE
from crdtsync.hub.runtime.coordination import ByLeases, ByMajority
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store import state
from tests.hub.helpers import until
from tests.hub.leases.support import hub_file, in_etcd


def test_a_term_from_before_the_cluster_starts_again_under_its_id(crdtsync_cluster, monkeypatch):
    """A successor finds the sessions of a term by its name."""
    (node,) = crdtsync_cluster(1)
    config, status = parse(hub_file("", seconds=600)), node.status() | {"cluster": None}
    store = Pipeline(node, config).state
    monkeypatch.setattr(type(node), "status", lambda *_, **__: status)
    rule = ByMajority(store, config)
    running = set(rule.terms(set(), set()))
    status["cluster"] = "c1"
    assert set(rule.terms(running, set())) == running  # while no other hub could take over
    store.rows.put(state.HEARTBEATS + "other", {"time": 1, "stopped": True})
    assert rule.terms(running, set()) == {}
    monkeypatch.setattr("crdtsync.hub.rules.roles.heartbeat_interval", lambda _: 0)
    terms = rule.terms(set(), set())
    assert terms["erp"].name.startswith("c1/")
    assert rule.terms(running, set()) == terms


def test_a_session_is_renewed_only_while_heartbeats_are_stored(crdtsync_cluster, monkeypatch):
    (node,) = crdtsync_cluster(1)
    config, renewed = parse(hub_file(in_etcd("http://127.0.0.1:1"), seconds=10)), []
    view = View({"other": Session("other", "1")})
    coordinator = SimpleNamespace(renew=renewed.append, look=lambda: view)
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now, time=time.time)
    monkeypatch.setattr("crdtsync.hub.runtime.coordination.coordinator_for", lambda _: coordinator)
    monkeypatch.setattr("crdtsync.hub.connectors.leases.keeper.time", clock)
    store = Pipeline(node, config).state
    rule = ByLeases(store, config)

    def reach_renewed_at(now):
        clock.now, renewed[:] = now, []
        rule.terms(set(), set())
        rule._keeper._attempt(now)
        return [session.reach for session in renewed]

    store.rows.put(state.HEARTBEATS + node.name, {"time": 1})
    assert [reach_renewed_at(now) for now in (1, 12, 62)] == [[1], [0], []]
    assert "has stored no heartbeat for over 60 s" in rule.workers()["leases"]["error"]
    store.rows.put(state.HEARTBEATS + node.name, {"time": 2})
    assert reach_renewed_at(63) == [1]


@pytest.mark.parametrize("coordination", ["", in_etcd("http://127.0.0.1:1")], ids=["majority", "leases"])
def test_a_lone_hub_that_runs_a_system_before_it_merges_loses_nothing(hub, systems, monkeypatch, coordination):
    """A slow coordinator grants one lease after the other."""
    withheld = {MERGE}

    class OneAfterTheOther(ByMajority):
        def terms(self, running, ending):
            return {role: term for role, term in super().terms(running, ending).items() if role not in withheld}

    monkeypatch.setattr("crdtsync.hub.runtime.runner.coordination_for", OneAfterTheOther)
    monkeypatch.setattr("tests.hub.conftest.needs_threads", lambda _: False)
    running, erp = hub(hub_file(coordination)), systems["erp"]
    rows, position = running.pipeline.state.rows, f"{state.POSITIONS}erp/stream"
    until(lambda: rows.get(position) is not None)
    erp.put("K", x=1)
    until(lambda: rows.get(position) == len(erp.log) or running.workers()["stream/erp"]["failures"])
    withheld.clear()
    until(lambda: systems["shop"].get("K", "x") == 1)
