"""Random writes, cuts, restarts and expired leases over links that lose, repeat and reorder messages.

Run more seeds with `python -m tests.replication.edge.test_randomized FIRST LAST`.
"""

from __future__ import annotations

import logging
import random
import sys

import pytest

from crdtsync.replication.messages import Message
from tests.lengths import cases
from tests.replication.cluster import Node
from tests.replication.edge.fleet import Fleet, elements, fill, tombstones, total, write
from tests.storage.helpers import add, increment, remove

BUCKETS = ("a", "b")


class Stormy(Fleet):
    """While `storm` is set, some messages of devices are lost, delayed or repeated."""

    storm: random.Random | None = None

    def send(self, sender: Node, link: int, message: Message) -> bool:
        rng, receiver = self.storm, self.ends.get(sender.links.get(link, 0))
        if rng is None or (sender in self.servers and receiver in self.servers) or rng.random() > 0.15:
            return super().send(sender, link, message)
        for _ in range(rng.randrange(3)):
            self.at(rng.expovariate(3), lambda: Fleet.send(self, sender, link, message))  # type: ignore[arg-type]
        return True


class Story:
    """The writes of one run, and what they must add up to."""

    def __init__(self, seed: int) -> None:
        rng = self.rng = random.Random(seed)
        self.fleet = Stormy(2, part_bytes=4096, retire_after=rng.choice((0, 2)))
        self.devices = [
            self.fleet.device(f"d{n}", at=n % 2, lease=rng.choice((1.0, 4.0)), part_bytes=4096) for n in range(3)
        ]
        self.totals = dict.fromkeys(BUCKETS, 0)
        self.elements: dict[str, set[int]] = {bucket: set() for bucket in BUCKETS}

    def write(self, number: int) -> None:
        rng = self.rng
        node, bucket, kind = rng.choice(self.fleet.up()), rng.choice(BUCKETS), rng.randrange(7)
        if kind < 2:
            write(node, bucket, increment, "c", number)
            self.totals[bucket] += number
        elif kind < 4:
            write(node, bucket, add, "s", number)
            self.elements[bucket].add(number)
        elif kind < 6 and (seen := elements(node, bucket)):
            write(node, bucket, remove, "s", chosen := rng.choice(seen))
            self.elements[bucket].discard(chosen)
        elif kind == 6:
            fill(node, bucket, rng.randrange(80), rng.choice("az"))

    def fault(self) -> None:
        rng, fleet = self.rng, self.fleet
        device, kind = rng.choice(self.devices), rng.randrange(6)
        if kind < 2:
            fleet.disconnect(device)
        elif kind == 2:
            fleet.cut(device.machine, rng.choice(fleet.servers).machine)
        elif kind == 3:
            fleet.heal()
        else:
            node = rng.choice(fleet.up())
            node.kill()
            node.start()

    def run(self) -> None:
        fleet = self.fleet
        fleet.storm = self.rng
        for number in range(1, 100):
            self.write(number)
            if self.rng.random() < 0.25:
                self.fault()
            fleet.run(self.rng.choice((0, 0.003, 0.02, 0.1, 2.0)))
        fleet.storm = None
        fleet.heal()
        for device in self.devices:
            device.sync()
        fleet.until(lambda: all(fleet.agree(bucket, *self.devices) for bucket in BUCKETS))
        for bucket in BUCKETS:
            assert total(fleet.servers[0], bucket) == self.totals[bucket]
            assert elements(fleet.servers[0], bucket) == sorted(self.elements[bucket])
        fleet.until(lambda: not any(tombstones(node, bucket) for node in fleet.up() for bucket in BUCKETS), 120)
        assert not any(node.engine.ctx.counters["peer_faults"] or node.store.staging.names() for node in fleet.up())
        assert not any(event in ("rescued", "below_floor") for node in fleet.up() for event, _ in node.events)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(cases(6)))
def test_nothing_is_lost_or_doubled(seed: int) -> None:
    Story(seed).run()


if __name__ == "__main__":
    logging.disable(logging.ERROR)
    for one in range(int(sys.argv[1]), int(sys.argv[2])):
        print("seed", one, end="\r", flush=True)
        Story(one).run()
