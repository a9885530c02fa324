"""Five nodes on separate hosts, each with a client, under all faults at once. Also unit tests of the checkers."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from tests.node.test_retired_tokens import retire, write_as_new_actors

from . import hosts as net
from .checkers import check_history, read
from .clients import FAIL, INFO, OK, History, Op, Seen, Worker, clock_of
from .faults import Nemesis
from .hosts import Hosts
from .processes import Machine
from .retirements import complete_clock, read_retirements, with_complete_clocks

NODES = 5
SECONDS = float(os.environ.get("NEMESIS_SECONDS", "60"))
SETTLE_MAX = 60.0  # seconds to converge after all faults are undone


def op(kind: str, value: Any, outcome: str = OK, client: int = 1) -> Op:
    return Op(0, client, kind, value, outcome)


GOOD = {"marks": 2, "grow": [1], "set": [2], "count": 3, "inside": 6, "own": [4], "shared": ["e1", "e3"],
        "map": {"a": 5, "b": 8}, "digest": "x"}  # fmt: skip
DONE = [
    op("mark", ("c", 1, 1)),
    op("mark", ("c", 1, 2)),
    op("mark", None, FAIL),
    op("grow", 1),
    op("add", 2),
    op("add", 6),
    op("discard", 6),
    op("step", 3),
    op("step", 9, FAIL),
    op("own", 4),
    op("inside", 6),
    op("own", 8, FAIL),
    # e1 is re-added concurrently with its removal; e2 is added and removed; e3's removal has no known outcome
    op("share", Seen("e1", 1, (7, 1))),
    op("share", Seen("e1", 1, (8, 1), {}, {8: 1})),
    op("share", Seen("e1", 0, (7, 2), {7: 1}, {7: 2})),
    op("share", Seen("e2", 1, (7, 3))),
    op("share", Seen("e2", 0, (7, 4), {7: 3}, {7: 4})),
    op("share", Seen("e3", 1, (7, 5))),
    op("share", Seen("e3", 0), INFO),
    # 4 is overwritten concurrently by 8 and by 5; a is removed by a request that observed 8
    op("map", Seen("ab", 4, (7, 7))),
    op("map", Seen("ab", 8, (7, 9), {7: 7}, {7: 9})),
    op("map", Seen("a", 0, (7, 10), {7: 9}, {7: 10})),
    op("map", Seen("ab", 5, (8, 3), {7: 7}, {7: 7, 8: 3})),
]


@pytest.mark.parametrize(
    ("change", "fault"),
    [
        ({}, ""),
        ({"marks": 1}, "1 marks, expected 2 to 2"),
        ({"marks": 3}, "3 marks, expected 2 to 2"),
        ({"grow": []}, "lost from grow"),
        ({"grow": [1, 7]}, "never added to grow"),
        ({"set": []}, "lost from the set"),
        ({"set": [2, 6]}, "removed but present"),
        ({"set": [2, 7]}, "never added to the set"),
        ({"count": 12}, "the step counter is 12"),
        ({"own": [8]}, "own:1 holds 8"),
        ({"inside": 5}, "the inside counter is 5"),
        ({"shared": ["e1"]}, ""),
        ({"shared": ["e3"]}, "e1 is missing"),
        ({"shared": ["e1", "e2"]}, "e2 is present"),
        ({"map": {"b": 5}}, ""),
        ({"map": {"a": 5}}, "b of the map holds None"),
        ({"map": {"a": 8, "b": 8}}, "a of the map holds 8"),
        ({"map": {"a": 5, "b": 4}}, "b of the map holds 4"),
        ({"map": {"a": 9, "b": 5}}, "a of the map holds 9"),
    ],
)
def test_checkers_report_each_violation(change: dict, fault: str) -> None:
    wrong = check_history(DONE, {"n1": {**GOOD, **change}}, 1)
    assert any(fault in what for what in wrong) if fault else wrong == []


def test_checkers_report_a_reused_dot() -> None:
    again = [*DONE, op("mark", ("c", 1, 2)), op("mark", ("other", 1, 2))]
    assert check_history(again, {"n1": {**GOOD, "marks": 4}}, 1) == ["dot ('c', 1, 2) was used 2 times"]


def test_checkers_allow_unknown_outcomes_and_report_divergence() -> None:
    unknown = (("step", 2), ("own", 5), ("discard", 2), ("grow", 9), ("mark", None))
    history = [*DONE, *(op(kind, value, INFO) for kind, value in unknown)]
    one = {**GOOD, "marks": 3, "count": 5, "own": [5], "set": [], "grow": [1, 9]}
    assert check_history(history, {"n1": one}, 1) == [] == check_history(history, {"n1": GOOD}, 1)
    assert check_history(history, {"n1": one, "n2": GOOD}, 1) == ["n2 differs"]


@pytest.mark.parametrize(
    ("retired_seq", "shared", "wrong"),
    [
        (2, [], []),
        (2, ["e1"], ["n1: e1 is present, but all its additions were removed"]),
        (1, ["e1"], []),
        (1, [], ["n1: e1 is missing, but its last addition was not removed"]),
    ],
)
def test_a_removal_has_seen_exactly_the_events_that_its_marker_stands_for(retired_seq, shared, wrong) -> None:
    history = [each for each in DONE if each.kind != "share"]
    history.append(op("share", Seen("e1", 1, (7, 2))))
    history.append(op("share", Seen("e1", 0, (8, 1), {50: 1}, {50: 1, 8: 1})))
    history = with_complete_clocks(history, {50: {7: retired_seq}})
    assert check_history(history, {"n1": {**GOOD, "shared": shared}}, 1) == wrong


def test_a_token_after_two_retirements_is_completed_to_the_version_vector_of_its_node(tmp_path: Path) -> None:
    with crdtsync.open(tmp_path / "node", retire_after=0) as node:
        node.local.store.identity.publish(7)
        for numbers in (range(3), range(3, 6)):
            write_as_new_actors(node, numbers)
            retire(node)
        short, complete = clock_of(node.token()), node.local.store.buckets.complete_clock("default")
    assert (len(short), len(complete)) == (1, 8)
    assert complete_clock(short, read_retirements(tmp_path / "node")) == complete


def clock_shim(directory: Path) -> Path:
    """Compile the library that shifts a process's wall clock, and return its path."""
    shim, source = directory / "clock.so", Path(__file__).with_name("clock.c")
    subprocess.run([os.environ.get("CC", "cc"), "-O1", "-shared", "-fPIC", "-o", shim, source, "-ldl"], check=True)
    return shim


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[tuple[Hosts, dict[int, Machine]]]:
    shim = clock_shim(tmp_path)
    place = tmp_path / "machines"
    place.mkdir()
    hosts = Hosts(NODES + 1)
    made: dict[int, Machine] = {}
    try:
        for number in range(1, NODES + 2):
            made[number] = Machine(hosts, number, place, shim)
        yield hosts, made
    finally:
        for machine in made.values():
            machine.close()
        hosts.close()


@pytest.mark.long
@pytest.mark.timeout(0)
@pytest.mark.skipif(bool(net.unavailable_reason()), reason=net.unavailable_reason() or "possible")
@pytest.mark.skipif(shutil.which(os.environ.get("CC", "cc")) is None, reason="no C compiler for the clock")
def test_cluster_keeps_its_guarantees_under_all_faults(
    machines: tuple[Hosts, dict[int, Machine]], tmp_path: Path, capsys
) -> None:
    seed = int(os.environ.get("NEMESIS_SEED", random.randrange(10**6)))
    hosts, all_machines = machines
    spare = all_machines[NODES + 1]
    nodes = {number: machine for number, machine in all_machines.items() if machine is not spare}
    for number, machine in nodes.items():
        machine.start([nodes[1].address] if number > 1 else [])
    history = History(tmp_path / "history.ndjson")
    workers = [
        Worker(number, machine.socket, {n: m.socket for n, m in nodes.items() if n != number}, history, seed)
        for number, machine in nodes.items()
    ]
    nemesis = Nemesis(hosts, nodes, spare, seed)
    for thread in (*workers, nemesis):
        thread.start()
    time.sleep(SECONDS)  # duration of the fault injection
    for thread in (nemesis, *workers):
        thread.stopping.set()
        thread.join()
    history.close()
    for thread in (nemesis, *workers):  # check after all have stopped: a running thread would hang pytest
        assert thread.bug is None, f"seed {seed}: {thread.bug!r}"
    settled = settle(hosts, nodes)
    nodes[1].stop()
    ops = with_complete_clocks(history.ops, read_retirements(nodes[1].directory))
    wrong = check_history(ops, settled, len(nodes))
    outcomes = Counter(op.outcome for op in history.ops)
    with capsys.disabled():
        print(f"\n  seed {seed}: {dict(outcomes)} requests, faults {dict(nemesis.counts)}")
    assert not wrong, f"seed {seed}, {tmp_path / 'history.ndjson'}: {wrong}"


def settle(hosts: Hosts, nodes: dict[int, Machine]) -> dict[str, dict]:
    """Undo all faults, restart all nodes, and read them until two rounds agree or the time is up."""
    hosts.heal()
    for number, machine in nodes.items():
        machine.drain()
        machine.shift(0.0)
        machine.kill()
        machine.start([other.address for n, other in nodes.items() if n != number])
    end = time.monotonic() + SETTLE_MAX
    while True:
        finals = {machine.name: final(machine, len(nodes)) for machine in nodes.values()}
        again = {machine.name: final(machine, len(nodes)) for machine in nodes.values()}
        if finals == again and len({each["digest"] for each in finals.values()}) == 1:
            return finals
        if time.monotonic() > end:
            return finals
        time.sleep(0.5)


def final(machine: Machine, clients: int) -> dict:
    with crdtsync.connect(machine.socket) as client:
        return read(client, clients)
