"""Routing against simulated holders, under lost requests, lost responses, lag and moves."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from crdtsync.client.core import rpcs
from crdtsync.client.core.effects import StreamingCall, UnaryCall
from crdtsync.clocks.vector import join
from crdtsync.datatypes import gcounter
from crdtsync.errors import OutcomeUnknown, Unreachable
from crdtsync.rows.keys import top
from crdtsync.transport.pb import data_pb2 as pb
from tests.client.world import REQUESTS, FakeNode, Status, World
from tests.lengths import first_few

PLACE = top("n", gcounter.CODE, 255)


class SplitWorld(World):
    """Four nodes, of which `holders` hold the bucket. The client is given only the first address."""

    def __init__(self, seed: int = 0, **settings: Any) -> None:
        super().__init__(1, seed, **settings)
        self.nodes |= {f"127.0.0.1:{number}": FakeNode(number) for number in (2, 3, 4)}
        self.named = {node.name: node for node in self.nodes.values()}
        self.holders = ["n2"]
        self.run(self.caller.connect())

    def add(self, name: str, source: str) -> None:
        self.named[name].clock = dict(self.named[source].clock)
        self.named[name].actor += 100
        self.named[name].instance += 1
        self.holders.append(name)

    def drop(self, name: str, heir: str) -> None:
        self.named[heir].clock = join(self.named[heir].clock, self.named[name].clock)
        self.named[name].clock = {}
        self.named[name].instance += 1
        self.holders.remove(name)

    def _respond(self, node: FakeNode, step: UnaryCall | StreamingCall) -> Any:
        request = REQUESTS[step.method].FromString(step.request)
        repeated = step.method == "Apply" and request.request_id in node.answers
        current = node.reachable and request.instance in (0, node.instance)
        if current and node.name not in self.holders and step.method != "Describe" and not repeated:
            holders = [pb.Endpoint(node=name, address=f"127.0.0.1:{name[1:]}") for name in self.holders]
            raise Status("FAILED_PRECONDITION", "", pb.Error(name="BucketNotHeld", bucket="default", holders=holders))
        answer = super()._respond(node, step)
        if step.method == "Describe":
            answer.partial = True
        return answer

    def increment(self, request_id: str | None = None) -> None:
        self.run(rpcs.write(self.caller, "default", [(gcounter.INCREMENT, PLACE, 1)], request_id, False))

    def applied(self) -> Counter[str]:
        return sum((node.applied for node in self.nodes.values()), Counter())


@pytest.mark.parametrize("fault", ["before", "after"])
def test_unanswered_write_is_settled_at_the_old_holder_after_a_move(fault: str) -> None:
    world = SplitWorld()

    def move(node: FakeNode, method: str) -> str:
        if (node.name, method) == ("n2", "Describe") and world.caller.unsettled and "n2" in world.holders:
            world.add("n3", "n2")
            world.drop("n2", "n3")
        return fault if (node.name, method) == ("n2", "Apply") and "n2" in world.holders else ""

    world.fault = move
    world.increment()
    assert world.holders == ["n3"]
    assert (len(world.named["n2"].applied), len(world.named["n3"].applied)) == ((0, 1) if fault == "before" else (1, 0))


def test_unanswered_write_never_goes_to_another_holder() -> None:
    world = SplitWorld()
    world.increment()
    world.add("n3", "n2")
    world.fault = lambda node, method: "after!" if (node.name, method) == ("n2", "Apply") else ""
    with pytest.raises(OutcomeUnknown):
        world.increment()
    assert not world.named["n3"].applied


def test_other_node_at_an_advertised_address_gets_no_data() -> None:
    world = SplitWorld()
    world.nodes["127.0.0.1:2"] = FakeNode(9)
    with pytest.raises(Unreachable, match="is n9, not the member n2"):
        world.increment()
    assert {method for name, method in world.sent if name == "n9"} == {"Describe"}


@pytest.mark.parametrize("seed", first_few(range(30), 10))
def test_writes_apply_once_and_are_read_back_under_random_faults_and_moves(seed: int) -> None:
    world = SplitWorld(seed, timeout=10_000.0, attempts=10_000)
    rng = world.rng

    def disturb(node: FakeNode, method: str) -> str:
        others = [name for name in world.named if name not in world.holders]
        chance = rng.random()
        if chance < 0.05 and others:
            world.add(rng.choice(others), rng.choice(world.holders))
        elif chance < 0.1 and len(world.holders) > 1:
            leaver = rng.choice(world.holders)
            world.drop(leaver, rng.choice([name for name in world.holders if name != leaver]))
        elif chance < 0.2:
            target, source = (world.named[rng.choice(world.holders)] for _ in range(2))
            target.clock = join(target.clock, source.clock)
        return rng.choice(["refused", "before", "after", "late", "ServerBusy", *[""] * 20])

    world.fault = disturb
    for count in range(1, 60):
        world.increment()
        assert world.run(rpcs.value(world.caller, "default", PLACE)) == count
        assert set(world.applied().values()) == {1}
    assert world.caller.counters.plain()["redirects"] > 1
