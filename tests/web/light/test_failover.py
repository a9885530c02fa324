"""Writes that reach several nodes, and nodes that lose them."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest

from crdtsync.node.light import duplicates, upkeep
from crdtsync.web.api import subscriptions
from tests.lengths import long_share
from tests.system.integration.waiting import until
from tests.web.light.device import Device, now_ms, op
from tests.web.light.servers import PATIENCE, Servers, contents


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscriptions, "CATCH_UP_SECONDS", 0.02)
    monkeypatch.setattr(upkeep, "TURN_SECONDS", 0.1)


def expect(servers: Servers, expected: dict[str, Any]) -> None:
    """Wait until all nodes agree on `expected`, and none has a repair left to do."""

    def settled() -> bool:
        servers.converge()
        return all(contents(node) == expected for node in servers.nodes.values())

    try:
        until(settled, PATIENCE)
    finally:
        assert [contents(node) for node in servers.nodes.values()] == [expected] * len(servers.nodes)


@pytest.mark.long
def test_a_write_counts_once_and_revives_nothing_when_its_first_node_returns(tmp_path: Path) -> None:
    with Servers(tmp_path, 3) as servers:
        device = Device()
        device.write(op("pncounter.add", "sold", 5), op("ledger.post", "stock", ["sale", -5]))
        device.write(op("orset.add", "tags", "mine"), op("orset.add", "tags", "theirs"), op("orset.add", "tags", "ok"))
        device.write(op("map.update", "p", {"name": "first"}))
        device.write(op("map.update", "gone", {"a": 1}), op("pncounter.add", "gone", 3, field="n"))
        device.write(op("ledger.count", "gone", [7], field="l"), op("ledger.post", "gone", ["m", 1], field="l"))
        servers.isolate(0)
        device.upload(servers.apis[0], lose=True)
        servers.stop(0)
        device.write(op("pncounter.add", "sold", 1), op("orset.discard", "tags", "mine"))
        device.write(op("map.update", "p", {"name": "second"}))
        assert device.upload(servers.apis[1]) == ["applied"] * 7
        servers.converge()
        servers.nodes[2].orset("tags").discard("theirs")
        servers.nodes[2].delete("gone")
        servers.start(0)
        servers.heal()
        expect(servers, {"sold": 6, "stock": -5, "tags": {"ok"}, "p": {"name": "second"}})


def test_a_duplicate_is_taken_back_without_the_node_that_made_it(tmp_path: Path) -> None:
    with Servers(tmp_path, 3) as servers:
        device = Device()
        device.write(op("pncounter.add", "n", 5))
        servers.isolate(1)
        device.upload(servers.apis[0], lose=True)
        servers.converge(0, 2)
        servers.stop(0)
        device.upload(servers.apis[1])
        servers.heal()
        expect(servers, {"n": 5})


def test_corrections_that_cross_are_corrected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Servers(tmp_path, 2) as servers:
        device = Device()
        device.write(op("pncounter.add", "n", 5))
        with monkeypatch.context() as patch:
            patch.setattr(duplicates.Duplicates, "repair", lambda *_: None)
            servers.isolate(0)
            device.upload(servers.apis[0], lose=True)
            device.upload(servers.apis[1])
            servers.heal()
            expect(servers, {"n": 10})
            servers.stop(1)
            servers.start(1)  # it finds the duplicate again by itself
        until(lambda: all(contents(node) == {"n": 5} for node in servers.nodes.values()), PATIENCE)
        servers.heal()
        expect(servers, {"n": 5})
        assert sum(node.local.store.counters["uploads_repaired"] for node in servers.nodes.values()) >= 3


@pytest.mark.long
def test_a_removal_that_arrives_after_the_duplicate_still_holds(tmp_path: Path) -> None:
    with Servers(tmp_path, 3) as servers:
        device = Device()
        device.write(op("orset.add", "tags", "x"), op("pncounter.add", "n", 5))
        servers.isolate(0)
        device.upload(servers.apis[0], lose=True)
        device.upload(servers.apis[1])
        servers.converge(1, 2)
        servers.stop(2)
        servers.heal()
        expect(servers, {"tags": {"x"}, "n": 5})
        servers.isolate(2)
        servers.start(2)
        servers.nodes[2].delete("tags")
        servers.nodes[2].delete("n")
        servers.heal()
        expect(servers, {})


def test_a_sale_after_a_count_survives_being_clamped_on_two_nodes(tmp_path: Path) -> None:
    with Servers(tmp_path, 2) as servers:
        device, tomorrow = Device(), now_ms() + 86_400_000
        device.write(op("ledger.count", "l", [10]), at=tomorrow)
        device.write(op("ledger.post", "l", ["sale", -1]), at=tomorrow)
        servers.isolate(0)
        device.upload(servers.apis[0], lose=True)
        device.upload(servers.apis[1])
        servers.heal()
        expect(servers, {"l": 9})


def test_a_device_keeps_its_sale_when_it_moves_to_a_node_that_lacks_it(tmp_path: Path) -> None:
    with Servers(tmp_path, 2) as servers:
        device = Device()
        device.refresh(servers.apis[0])
        device.refresh(servers.apis[1])
        servers.isolate(0)
        servers.nodes[0].pncounter("unreplicated").add(1)
        device.write(op("pncounter.add", "n", 5))
        device.upload(servers.apis[0])
        device.refresh(servers.apis[0])
        device.refresh(servers.apis[1])
        assert (device.resets, device.values(), device.level("n")) == (["new", "behind"], {}, 5)
        device.write(op("pncounter.add", "n", 1))
        assert device.upload(servers.apis[1]) == ["applied"] * 2
        assert contents(servers.nodes[1]) == {"n": 6}
        servers.heal()
        expect(servers, {"n": 6, "unreplicated": 1})


def test_a_server_that_was_rolled_back_gets_the_writes_again(tmp_path: Path) -> None:
    with Servers(tmp_path, 1) as servers:
        device = Device()
        device.write(op("pncounter.add", "n", 1))
        device.upload(servers.apis[0])
        servers.stop(0)
        servers.save(0)
        servers.start(0)
        device.write(op("pncounter.add", "n", 2))
        device.upload(servers.apis[0])
        device.refresh(servers.apis[0])
        servers.stop(0)
        servers.roll_back(0)
        servers.start(0)
        device.refresh(servers.apis[0])
        assert (device.applied, device.level("n")) == (1, 3)
        device.upload(servers.apis[0])
        assert contents(servers.nodes[0]) == {"n": 3}


class Shop:
    """Devices that write at random, and the state that their writes must give."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.devices = [Device(f"d{number}") for number in range(3)]
        self.expected: dict[str, Any] = {}
        self._time = now_ms() - 3_600_000

    def write(self, device: Device) -> None:
        rng, expected, amount = self.rng, self.expected, self.rng.randint(1, 1000)
        self._time += 1
        match rng.randrange(5):
            case 0:
                key = rng.choice(["sold", f"sold:{device.name}"])
                operation = op("pncounter.add", key, amount)
                expected[key] = expected.get(key, 0) + amount
            case 1:
                key = rng.choice(["stock", f"stock:{device.name}"])
                operation = op("ledger.post", key, [f"m{self._time}", -amount])
                expected[key] = expected.get(key, 0) - amount
            case 2:
                element, tags = f"{device.name}-{rng.randrange(2)}", expected.setdefault("tags", set())
                operation = op("orset.discard" if element in tags else "orset.add", "tags", element)
                tags ^= {element}
            case 3:
                field = rng.choice("ab")
                operation = op("map.update", "shared", {field: amount})
                expected.setdefault("shared", {})[field] = amount
            case _:
                key = f"note:{device.name}"
                if expected.pop(key, None) and rng.random() < 0.5:
                    operation = op("delete", key)
                else:
                    operation = op("map.update", key, expected.setdefault(key, {"text": amount}))
        device.write(operation, at=self._time)


@pytest.mark.parametrize("seed", [0, *long_share(range(1, 25))])
@pytest.mark.long
def test_random_cuts_stops_and_lost_responses(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    shop = Shop(rng)
    with Servers(tmp_path, 3) as servers:
        for _ in range(300):
            device, index, chance = rng.choice(shop.devices), rng.choice(list(servers.apis)), rng.random()
            if chance < 0.45:
                shop.write(device)
            elif chance < 0.8:
                device.upload(servers.apis[index], lose=rng.random() < 0.5, most=rng.randint(1, 20))
            elif chance < 0.88:
                device.refresh(servers.apis[index])
                key = f"stock:{device.name}"
                assert device.level(key) == shop.expected.get(key, 0)
            elif chance < 0.93:
                servers.isolate(index)
            elif chance < 0.98:
                servers.heal()
                if rng.random() < 0.5:
                    servers.converge()
            elif len(servers.nodes) == 3:
                servers.stop(index)
            else:
                servers.start(({0, 1, 2} - set(servers.nodes)).pop())
        servers.heal()
        for index in {0, 1, 2} - set(servers.nodes):
            servers.start(index)
        for device in shop.devices:
            device.upload(servers.apis[rng.randrange(3)])
        expected = {key: value for key, value in shop.expected.items() if value != set()}
        expect(servers, expected)
        for device in shop.devices:
            device.refresh(servers.apis[rng.randrange(3)])
            assert device.level(f"sold:{device.name}") == expected.get(f"sold:{device.name}", 0)
            assert device.values().keys() == expected.keys()
