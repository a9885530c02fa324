"""Every workload passes its checker on a `crdtsync maelstrom` cluster under partitions and latency."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.lengths import long_cases

from . import workloads
from .bench import Bench
from .checkers import Op, available, check_counter, check_ids, check_set

Check = Callable[[list[Op], list[str]], list[str]]
WORKLOADS: dict[str, tuple[workloads.RequestFactory, Check]] = {
    "g-set": (workloads.grow_set, check_set),
    "broadcast": (workloads.broadcast, check_set),
    "g-counter": (workloads.grow_counter, check_counter),
    "pn-counter": (workloads.pn_counter, check_counter),
    "unique-ids": (workloads.unique_ids, lambda history, nodes: check_ids(history)),
}


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Callable[..., Bench]]:
    benches: list[Bench] = []

    def start(workload: str, count: int, rng: random.Random, **faults: float) -> Bench:
        benches.append(Bench(workload, count, tmp_path, rng, **faults))
        return benches[-1]

    yield start
    for bench in benches:
        bench.stop()


def run_and_check(bench: Bench, rng: random.Random, seconds: float, rate: float, cuts: int) -> list[Op]:
    make_request, check = WORKLOADS[bench.workload]
    history = workloads.run(bench, make_request, seconds, rate, cuts, rng)
    assert bench.malformed == []
    assert check(history, list(bench.nodes)) == []
    assert available(history) == 1.0, "a local write must not wait for other nodes"
    return history


@pytest.mark.parametrize("name", WORKLOADS)
@pytest.mark.long
def test_workload_passes_under_a_partition(make: Callable[..., Bench], name: str) -> None:
    rng = random.Random(7)
    bench = make(name, 3, rng, latency=0.01)
    empty = workloads.request(bench, "c1", "n1", {"type": "read"}).value
    assert empty == {"unique-ids": None, "g-counter": 0, "pn-counter": 0}.get(name, [])
    run_and_check(bench, rng, 1.5, 20, 1)
    assert bench.network.counts["cut off"] > 0


@pytest.mark.long
def test_echo_works_and_invalid_requests_get_error_codes(make: Callable[..., Bench]) -> None:
    bench = make("echo", 1, random.Random(1))
    assert bench.call("c1", "n1", {"type": "echo", "echo": [1, "x"]})["echo"] == [1, "x"]
    assert bench.call("c1", "n1", {"type": "echo"})["code"] == 12
    for foreign in ("read", "nonsense", ["echo"]):
        assert bench.call("c1", "n1", {"type": foreign})["code"] == 10
    assert bench.malformed == []


def test_topology_is_accepted(make: Callable[..., Bench]) -> None:
    bench = make("broadcast", 1, random.Random(1))
    bench.call("c1", "n1", {"type": "topology", "topology": {"n1": []}})
    assert bench.call("c1", "n1", {"type": "broadcast"})["code"] == 12
    assert bench.malformed == []


@pytest.mark.long
@pytest.mark.timeout(0)
@pytest.mark.parametrize("name", WORKLOADS)
@pytest.mark.parametrize("faults", [{"latency": 0.1}, {"latency": 0.02, "loss": 0.2}], ids=["late", "lossy"])
def test_long_runs(make: Callable[..., Bench], name: str, faults: dict[str, float], capsys) -> None:
    """Five nodes for up to a minute with alternating partitions: Maelstrom's own conditions, plus message loss."""
    rng = random.Random(11)
    bench = make(name, 5, rng, **faults)
    history = run_and_check(bench, rng, long_cases(60, at_least=12), 5, 3)
    with capsys.disabled():
        between = bench.network.counts["between nodes"]
        print(f"\n  {name} {faults}: {len(history)} requests, {between / len(history):.1f} messages each, "
              f"{dict(bench.network.counts)}")  # fmt: skip
