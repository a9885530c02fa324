"""A listing of link rows passes over every removed one, so only a first copy may use it in place of lookups."""

import pytest

import crdtsync
from crdtsync.hub import parse
from crdtsync.hub.connector import Event
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.records.spellings import Spellings
from crdtsync.hub.stages.core.layouts import Standing
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from tests.hub.helpers import flow, system

FILE = "[entities.item]" + system("a") + flow("a", "in")
STREAM, SCAN = Origin("stream", 2000), Origin("scan", 2000, "a.item", baseline=True)


@pytest.mark.parametrize(
    ("origin", "is_filling", "is_alone", "lists"),
    [
        (STREAM, False, True, False),
        (STREAM, False, False, False),
        (SCAN, False, True, False),
        (SCAN, True, False, False),
        (SCAN, True, True, True),
    ],
)
def test_only_the_first_copy_of_a_lone_hub_lists_link_rows(monkeypatch, origin, is_filling, is_alone, lists):
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse(FILE))
        pipeline.layouts.take_standing(Standing(2, alone=is_alone, systems=frozenset("a")))
        intake, bucket_type, listed = Intake(pipeline, "a"), type(pipeline.state.bucket), []
        intake.filling.update(["a.item"] * is_filling)
        keys = bucket_type.keys

        def noting(self, prefix="", after=""):
            listed.append(prefix)
            return keys(self, prefix, after)

        monkeypatch.setattr(bucket_type, "keys", noting)
        ids = range(100)
        intake.apply([Event("", {"id": id, "x": 1}, time=1000.0, version=1, type="insert") for id in ids], origin)
        assert (pipeline.routes["a.item"].link_prefix in listed) == lists
        assert [node.get(f"item:{id}") for id in ids] == [{"x": 1}] * len(ids)


def test_a_first_copy_finds_a_parent_of_the_same_page_without_leaving_the_shortcut():
    text = '[entities.item]\nfields.parent = { references = "item" }' + system("a") + flow("a", "in")
    with crdtsync.open(None) as node:
        intake = Intake(Pipeline(node, parse(text)), "a")
        intake.filling.add("a.item")
        events = [Event("", {"id": id, "parent": id - 1 or None}, version=1) for id in (1, 2, 3)]
        assert intake.apply(events, SCAN) == 0
        assert node.get("item:3") == {"parent": 2}


def test_a_first_copy_looks_for_other_spellings_of_its_new_keys(monkeypatch):
    guessed = []
    monkeypatch.setattr(Spellings, "matter", True)
    monkeypatch.setattr(Spellings, "guess", lambda self, keys: guessed.extend(keys) or [])
    with crdtsync.open(None) as node:
        intake = Intake(Pipeline(node, parse(FILE)), "a")
        intake.filling.add("a.item")
        intake.apply([Event("", {"id": id, "x": 1}, version=1) for id in (1, 2)], SCAN)
    assert guessed == ["1", "2"]
