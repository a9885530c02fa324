"""The fast path for mirrored records gives the same results as the general path."""

import random

import pytest

import crdtsync
from crdtsync.hub import codec, parse
from crdtsync.hub.commit.work import Work
from crdtsync.hub.connector import Event
from crdtsync.hub.edits import mirror
from crdtsync.hub.inbound.intake import Intake, Origin
from crdtsync.hub.runtime import merging
from crdtsync.hub.runtime.pipeline import Pipeline
from tests.hub.helpers import flow, system

ONE = "[entities.item]" + system("a") + system("b") + flow("a", "in")
KEYS = "JKLM"


def pages(rng, first):
    """Mostly complete snapshots in order; some are partial, late or deletions."""
    for number in range(first, first + 60, 3):
        events = []
        for version in range(number, number + 3):
            names = "xyz" if rng.random() < 0.95 else rng.sample("xyz", 2)
            data = {"id": rng.choice(KEYS), **{name: rng.choice([None, 1, 2, {"n": 1}]) for name in names}}
            late = 5 * (rng.random() < 0.03)
            events.append(Event("", data, rng.random() < 0.03, time=1000 + version - late, version=version - late))
        yield events, Origin("stream", 2000, baseline=number == 0 and rng.random() < 0.5)


def play(seed):
    """What a user can see after each page, first with one system and then with two; and how many were mirrored."""
    rng, seen, mirrored = random.Random(seed), [], 0
    with crdtsync.open(None) as node:
        for first, text in ((0, ONE), (100, ONE + flow("b", "in"))):
            pipeline = Pipeline(node, parse(text))
            intakes = [Intake(pipeline, name) for name in "ab"[: 1 + bool(first)]]
            prefix = pipeline.routes["a.item"].links
            for events, origin in pages(rng, first):
                if rng.random() < 0.05:
                    node.map(f"item:{(key := rng.choice(KEYS))}")["x"] = "api"
                    with pipeline.work() as work:
                        work.record("item", key).stored_at = events[0].time - 0.5
                        work.record("item", key).touch(())
                rng.choice(intakes).apply(events, origin)
                work = Work(pipeline.state)
                for key in KEYS:
                    record = work.record("item", key)
                    link = work.link(record, prefix)
                    edits = {name: edit[:2] for name, edit in link.edits.items()}
                    seen.append((node.get(record.name), record.merged.values, link.version, link.known, edits))
                mirrored += sum(len(codec.unpack(item.value)) == 4 for item in node.items(prefix))
    return seen, mirrored


@pytest.mark.parametrize("seed", range(40))
def test_both_paths_agree(seed, monkeypatch):
    fast, mirrored = play(seed)
    monkeypatch.setattr(mirror, "applies", lambda *_: False)
    assert play(seed) == (fast, 0)
    assert mirrored


def test_only_writes_of_services_are_read_back_from_mirrored_records():
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse(ONE))
        follower = pipeline.followers["item"] = node.consumer("c", "item:", records=True, snapshot=False)

        def apply(version, keys):
            events = [Event("", {"id": key, "x": version}, time=1000, version=version) for key in keys]
            Intake(pipeline, "a").apply(events, Origin("stream", 2000))

        apply(1, "JKL")
        node.map("item:K")["y"] = "api"
        apply(2, "JL")
        batch = follower.next(0)
        assert [change.key for change in batch] == ["item:K"]
        assert list(merging._foreign_writes(pipeline.state, "item", batch)) == ["K"]
        apply(3, "JK")  # K needs a merge now, so this batch is checked
        assert {change.key for change in follower.next(0)} == {"item:J", "item:K"}
