"""How a conflict about a whole flow is shown and answered: by the command, by the API, and in partitions."""

import json
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

import crdtsync
from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.operations import Rejected, actions, views
from crdtsync.hub.operations.partitions import partition_state
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.web.server import serve_http
from tests.cli.running import call
from tests.hub.helpers import until
from tests.hub.partitions.test_one_node import copied, file

EFFECTS = [Effect("b", "items", "delete", 1200, ["1", "\x1b[2J"]), Effect("b", "notes", "delete", 7, ["1"], True)]
CAUSE = "Records are gone. " * 12


def ask(running, store, **keys):
    """In a flow that only writes, nothing lapses a conflict of this kind."""
    flow = running.config.flows[1]
    keys = {"follow": "Delete them.", "keep": "Keep them.", "always": "Never ask again.", "effects": EFFECTS} | keys
    return flow_conflicts.open_conflict(store, flow, "deletions", CAUSE, why="They are many.", **keys)


def api(server, path, body=None):
    data = body and json.dumps(body).encode()
    request = Request(f"{server.url}/api/v1/hub/{path}", data, {"Content-Type": "application/json"})
    with build_opener(ProxyHandler({})).open(request) as response:
        return json.load(response)


@pytest.fixture
def running(systems, hub):
    return copied(systems, hub, file())


@pytest.mark.long
def test_the_commands_find_show_and_answer_a_conflict_of_a_partition(running):
    id = ask(running, partition_state(running.pipeline.state, 2))
    with crdtsync.serve(running.node) as server:
        node = ("--node", server.address)
        listed = call("hub", "conflicts", "list", *node).out
        assert id in listed and "partition 2" in listed
        shown = call("hub", "conflicts", "show", id, *node).out
        lines = [" ".join(line.split()) for line in shown.splitlines()]
        assert CAUSE in shown and "\x1b" not in shown and "Why the hub asks: They are many." in lines
        assert any(line.startswith("b items delete 1,200 1, ") for line in lines) and "b notes cascade 7 1" in lines
        assert lines[-3:] == ["--side b Delete them.", "--side hub Keep them.", "--side b --always Never ask again."]
        resolve = ("hub", "conflicts", "resolve", id, "--reason", "As meant.", "--always", *node)
        refused = call(*resolve, "--side", "hub")
        assert refused.code != 0 and "only with the side b" in refused.err
        assert "Never ask again." in call(*resolve, "--side", "b").out
        assert "Never ask again. (chosen)" in call("hub", "conflicts", "show", id, "--partition", "2", *node).out


def test_a_conflict_of_an_earlier_release_has_no_effects_and_no_always(running):
    store = partition_state(running.pipeline.state, 0)
    key = state.OPEN_CONFLICTS + (id := ask(running, store))
    later = ("effects", "why", "always", "is_always")
    store.rows.put(key, {name: value for name, value in store.rows.get(key).items() if name not in later})
    assert [views.conflict(store, id)[name] for name in later] == [[], "", "", False]
    with pytest.raises(Rejected, match="later cases"):
        actions.resolve(store, id, by="dana", reason="Fine.", side="b", always=True)


@pytest.mark.long
def test_the_api_reaches_a_partition_that_its_node_does_not_hold(systems, hub, tmp_path):
    with crdtsync.open(tmp_path / "main", name="main", listen="127.0.0.1:0") as main:
        running = copied(systems, lambda text: hub(text, node=main), file())
        id = ask(running, partition_state(running.pipeline.state, 1))
        with (
            crdtsync.open(tmp_path / "other", listen="127.0.0.1:0", join=main.address, buckets=["default"]) as other,
            serve_http(other, "127.0.0.1:0") as server,
        ):
            until(lambda: list(views.conflicts_of_hub(State(other), status="open")))
            (row,) = api(server, "conflicts?status=open&flows_only=true")["items"]
            assert (row["id"], row["partition"], row["effects"][0]["rows"]) == (id, 1, 1200)
            assert api(server, f"conflicts/{id}") == row
            with pytest.raises(HTTPError, match="409") as refusal:
                api(server, f"conflicts/{id}/resolve", {"side": "hub", "reason": "No.", "always": True})
            refusal.value.close()
            answer = api(server, f"conflicts/{id}/resolve", {"side": "b", "reason": "As meant.", "always": True})
            assert (answer["status"], answer["is_always"]) == ("resolved", True)
        running.stop()
