"""Retention, escalation, and the replay of events whose references have arrived."""

import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from crdtsync.hub.connectors.standard_webhooks import Verifier
from crdtsync.hub.operations import views
from crdtsync.hub.runtime.upkeep.retention import Retainer
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import until, worker_for
from tests.hub.test_operations import KEY
from tests.hub.test_sync import TWO_WAY

DAY = 86_400


def count(rows, prefix):
    return sum(1 for _ in rows.bucket.keys(prefix))


def sweep(pipeline, days_later, monkeypatch):
    """One pass of retention, with its clock ahead."""
    now, worker = clock.time(), worker_for(pipeline)
    with monkeypatch.context() as patch:
        patch.setattr(pipeline.clock, "time", lambda: now + days_later * DAY)
        list(Retainer(pipeline).run(worker))


def test_logs_expire_and_open_conflicts_and_dead_letters_stay(hub, systems, monkeypatch):
    systems["erp"].put("A", "products", name="Kettle", list_price="25", on_hand=-1)
    running = hub('[hub.retention]\nmovements = "999d"\n' + TWO_WAY)
    store = running.pipeline.state
    until(lambda: systems["shop"].get("A", None, "products"), 10)
    systems["shop"].put("A", "products", price=1)
    systems["shop"].put("B", "products", price="n/a")
    places = [(store.logs, state.EVENTS), (store.logs, state.METRICS), (store.rows, state.CLOSED_CONFLICTS)]
    places += [(store.rows, state.DEAD_LETTERS), (store.rows, state.OPEN_CONFLICTS)]
    until(lambda: all(count(*place) for place in places if place[1] != state.METRICS), 10)
    running.stop()
    for days, kept in ((0, 5), (2, 4), (31, 2), (900, 2)):
        sweep(running.pipeline, days, monkeypatch)
        assert [bool(count(*place)) for place in places] == [False] * (5 - kept) + [True] * kept


def test_an_event_is_replayed_when_the_record_that_it_refers_to_arrives(hub, systems):
    flows = "".join(
        f'[[flows]]\nsystem = "erp"\nentity = "{name}"\ndirection = "in"\nresource = "{name}"\n'
        for name in ("order", "customer")
    )
    systems["erp"].put("1", "order", customer="7")
    systems["erp"].put("2", "order", customer="8")
    running = hub(
        '[entities.customer]\n[entities.order.fields]\ncustomer = { references = "customer" }\n'
        '[systems.erp]\ntype = "tests.hub.fakes:Log"\n' + flows
    )
    store = running.pipeline.state
    until(lambda: count(store.rows, state.DEAD_LETTERS) == 2, 10)
    systems["erp"].put("7", "customer", name="Ada")
    until(lambda: "order:1" in running.node and count(store.rows, state.DEAD_LETTERS) == 1, 10)
    assert [(row["waits_for"], row["attempts"]) for row in views.dead_letters(store)] == [("customer:8", 1)]


@pytest.fixture
def receiver():
    """An HTTP server that refuses the paths in `down`, and notes the requests that it accepts."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["content-length"]))
            refused = self.path in server.down
            if not refused:
                server.accepted.append((self.path, {name.lower(): text for name, text in self.headers.items()}, body))
            self.send_response(503 if refused else 204)
            self.end_headers()

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.down, server.accepted = set(), []
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_conflicts_escalate_by_level_and_at_the_deadline(hub, systems, receiver):
    url = f"http://127.0.0.1:{receiver.server_port}"
    text = f"""
        [hub]
        pii_key = "{KEY}"
        escalation = [
            {{ url = "{url}/team", secret = "first secret" }},
            {{ url = "{url}/manager", secret = "second secret", after = "100ms" }},
            {{ url = "{url}/urgent", min_priority = 5 }},
        ]
        [entities.customer.fields]
        email = {{ merge = "manual", pii = true, deadline = "200ms" }}
    """
    for name in ("crm", "forms"):
        text += f'[systems.{name}]\ntype = "tests.hub.fakes:Log"\n'
        text += f'[[flows]]\nsystem = "{name}"\nentity = "customer"\ndirection = "in"\n'
    receiver.down.add("/team")
    systems["crm"].put("7", email="ada@example.org")
    running = hub(text)
    until(lambda: "customer:7" in running.node and running.workers()["stream/forms"]["succeeded"], 10)
    systems["forms"].put("7", email="lovelace@example.org")
    until(lambda: len(receiver.accepted) == 2 and "Level 1" in running.workers()["escalation"]["error"], 10)
    assert next(views.conflict_log(running.pipeline.state))["level"] == 2
    running.stop()
    receiver.down.clear()
    hub(text)
    until(lambda: len({headers["webhook-id"] for _, headers, _ in receiver.accepted}) == 4, 10)
    notices = dict.fromkeys((path, json.loads(body)["type"]) for path, _, body in receiver.accepted)
    kinds = ("conflict.escalated", "conflict.overdue")
    assert list(notices) == [(path, kind) for path in ("/manager", "/team") for kind in kinds]
    for path, headers, body in receiver.accepted:
        assert not Verifier("first secret" if path == "/team" else "second secret").refusal(headers, body)
        assert [side["value"] for side in json.loads(body)["data"]["sides"]] == ["***", "***"]
