"""A memtable finds an actor's recent events without first logging every batch that it has taken."""

from __future__ import annotations

import random

from crdtsync.kernels import presence_add
from crdtsync.storage.cache import Cache
from crdtsync.storage.memtable import LARGE_BATCH, Memtable
from tests.node.test_fast_paths import bucket_on
from tests.storage.helpers import bucket_of, element, open_store

OWN, PEER = 0, 1


def add_batch(layer: Memtable, events: dict[int, list[bytes]], actor: int, count: int) -> None:
    """Add a local or a received batch of new rows, and append their keys to the actor's `events`."""
    first = len(events[actor]) + 1
    keys = [b"%d %d\0f" % (actor, seq) for seq in range(first, first + count)]
    events[actor] += keys
    if actor == OWN:
        layer.runs.append((actor, first, keys))
    else:
        images: list[bytes | None] = [presence_add(None, actor, seq) for seq in range(first, first + count)]
        layer.add_rows(keys, images, [None] * count, Cache(1 << 20).objects)


def test_every_way_of_reading_the_log_finds_the_same_events() -> None:
    for seed in range(20):
        rng, layer = random.Random(seed), Memtable()
        events: dict[int, list[bytes]] = {OWN: [], PEER: []}
        for _ in range(40):
            add_batch(layer, events, rng.choice((OWN, PEER)), rng.randint(1, 5))
            actor = rng.choice((OWN, PEER))
            known = max(len(events[actor]) - rng.randrange(8), 0)
            expected = events[actor][known:]
            assert sorted(layer.some_beyond(actor, known, 99)) == sorted(expected)
            few = layer.some_beyond(actor, known, 3)
            assert len(set(few) & set(expected)) == len(few) == min(3, len(expected))
            assert layer.between(actor, known, known + 99) == dict(enumerate(expected, known + 1))
            if rng.random() < 0.1:
                assert list(layer.beyond(actor, known)) == expected[::-1]


def test_finding_own_events_logs_no_batch() -> None:
    layer = Memtable()
    events: dict[int, list[bytes]] = {OWN: [], PEER: []}
    for actor in (OWN, PEER, OWN, PEER):
        add_batch(layer, events, actor, 10)
    assert sorted(layer.some_beyond(OWN, 5, 99)) == sorted(events[OWN][5:])
    assert not layer.log


def test_a_large_received_batch_is_offered_whole_until_its_events_are_needed() -> None:
    layer = Memtable()
    events: dict[int, list[bytes]] = {PEER: []}
    for _ in range(2):
        add_batch(layer, events, PEER, LARGE_BATCH)
    received, known = events[PEER], 2 * LARGE_BATCH - 5
    assert layer.some_beyond(PEER, known, 9999) == received[LARGE_BATCH:]
    assert len(layer.some_beyond(PEER, 0, LARGE_BATCH + 1)) == LARGE_BATCH + 1
    assert layer.some_beyond(PEER, len(received), 9999) == layer.some_beyond(OWN, 0, 9999) == [] and not layer.log
    assert layer.between(PEER, known, known + 9) == dict(enumerate(received[known:], known + 1))
    assert sorted(layer.some_beyond(PEER, known, 9999)) == sorted(received[known:])
    add_batch(layer, events, PEER, LARGE_BATCH)
    assert list(layer.beyond(PEER, known)) == received[known:][::-1]


def test_single_writes_are_found_without_building_the_log() -> None:
    store = open_store()
    for item in (0, 1, 2, 3, 2):
        bucket_on(store).orset("set").add(item)
    layer, own = bucket_of(store).active, store.core.own_actor
    assert own is not None
    assert layer.some_beyond(own, 1, 99) == [element("set", item) for item in (2, 3, 1)]
    assert layer.some_beyond(own, 3, 1) == [element("set", 2)]
    assert not layer.logged
