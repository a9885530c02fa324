"""The log lines of replication events are sentences."""

import ast
import logging
from pathlib import Path

import pytest

from crdtsync import replication
from crdtsync.node.event_log import LINES, sentence
from crdtsync.testing import Cluster

NUMBERS = ("rows", "round", "seconds")


def raised_events():
    """Return each event that the engine's source raises, with the names of its details."""
    found = set()
    for file in Path(replication.__file__).parent.rglob("*.py"):
        for call in ast.walk(ast.parse(file.read_text())):
            name = getattr(call.func, "attr", "") if isinstance(call, ast.Call) else ""
            if name == "_end_lease":
                found.add((call.args[1].value, ("node",)))
            elif name == "notify" and isinstance(call.args[0], ast.Constant):
                found.add((call.args[0].value, tuple(each.arg for each in call.keywords)))
    return sorted(each for each in found if None not in each[1])  # one call passes the details of a refusal with **


def test_every_event_has_a_sentence_that_fits_its_details():
    events = raised_events()
    assert {event for event, _ in events} == set(LINES)
    for event, names in events:
        for word in ("word.", ""):
            text = sentence(event, {name: 2 if name in NUMBERS else word for name in names})
            assert text[0].isupper() and text.endswith(".") and ".." not in text and "{" not in text


@pytest.mark.parametrize("reason", ["{node}", "{", "%s"])
def test_text_from_a_peer_is_no_template(reason):
    assert sentence("peer_down", {"node": "b", "reason": reason}) == f"The link to b has ended: {reason}."


def test_the_log_of_a_cluster_has_no_dict(caplog):
    caplog.set_level(logging.DEBUG, "crdtsync")
    with Cluster(2) as cluster:
        edge = cluster.add_edge()
        cluster.partition(1)
        cluster.heal()
        edge.leave(30)
    assert "node0: This node is connected to node1." in caplog.messages
    assert not [message for message in caplog.messages if "{" in message]
    assert ("edge_up", {"node": "edge2"}) in [
        (each.event, each.details) for each in caplog.records if "event" in vars(each)
    ]
