"""The scale study: a cluster's traffic and convergence time by cluster size and message loss.

Every run has three scenarios:

- Load: each node writes once a second, then writes stop until the nodes converge.
- Burst: each node writes BURST times at the same instant.
- Partition: the cluster is split in half and each node writes once a second. The recovery time runs from the end of the
  partition to convergence.

Time is virtual, so the figures do not depend on the machine, and a seed reproduces them exactly.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec

from crdtsync.devtools.sim.runner import undisturbed
from crdtsync.devtools.sim.scale import BUCKET, SCALE_CONFIG, ScaleCluster
from crdtsync.devtools.sim.world import World
from crdtsync.transport.field_codecs import read_clock, read_members

DELAY = (0.001, 0.02)  # range of message latency, in seconds
SETTLING = 3.0  # seconds for the nodes to connect before measuring starts
BURST = 5  # writes per node in a burst
STEP = 0.05  # seconds of virtual time between polls
WAIT_MAX = 120.0  # time limit of any wait, in seconds of virtual time
FILE = "scale.json"


class Traffic(msgspec.Struct, frozen=True):
    """Totals over all nodes so far."""

    messages: int
    bytes: int
    rows_sent: int
    rows_received: int  # only rows that were new to the receiver


class Arrival(msgspec.Struct, frozen=True):
    """How one node caught up after the last write."""

    rounds: float
    pulls: int
    pulls_failed: int  # each blocked its bucket until it timed out


class Figures(msgspec.Struct, frozen=True):
    """The results of one run. Times are seconds of virtual time, or None if a scenario was skipped or timed out."""

    nodes: int
    loss: float
    seed: int
    seconds: float  # write time per scenario
    agreed: bool  # whether every scenario converged and the digests were equal
    rounds: float | None  # gossip rounds (mean anti-entropy intervals) from the last write to convergence
    messages: float  # sent per node per second under load
    bytes: float
    redundancy: float  # rows sent per row that was new to its receiver
    burst: float | None  # seconds from a burst to convergence
    partition: float | None  # seconds from the end of a partition to convergence
    processor_seconds: float  # CPU time of the simulator
    arrivals: list[Arrival] = []  # one per node after the load scenario, in order of catching up


class Study(msgspec.Struct):
    """The results of all runs."""

    delay: tuple[float, float] = DELAY
    runs: list[Figures] = []

    def text(self) -> str:
        """Format the results as a table."""
        head = ("nodes", "loss", "rounds", "messages/s", "bytes/s", "redundancy", "burst s", "partition s", "agreed")
        lines = ["".join(f"{name:>12}" for name in head)]
        for run in self.runs:
            cells = (
                f"{run.nodes:,}", f"{run.loss:.0%}", _cell(run.rounds), f"{run.messages:.0f}", f"{run.bytes:,.0f}",
                f"{run.redundancy:.2f}", _cell(run.burst), _cell(run.partition), "yes" if run.agreed else "NO",
            )  # fmt: skip
            lines.append("".join(f"{cell:>12}" for cell in cells))
        return "\n".join(lines) + "\n"

    def save(self, directory: Path) -> None:
        """Write scale.json into an existing directory."""
        encoded = msgspec.json.format(msgspec.json.encode(self))
        (directory / FILE).write_bytes(encoded + b"\n")


def _cell(value: float | None) -> str:
    return "-" if value is None else f"{value:.2f}"


def study(
    nodes: Iterable[int], losses: Iterable[float], seed: int, seconds: float,
    progress: Callable[[Study], None] = lambda so_far: None,
) -> Study:  # fmt: skip
    """Measure every cluster size at every loss rate, calling `progress` with the results so far after each run."""
    found = Study()
    for count in nodes:
        for loss in losses:
            found.runs.append(measure(seed, count, loss, seconds))
            progress(found)
    return found


def measure(seed: int, nodes: int, loss: float, seconds: float, recovery: bool = True) -> Figures:
    """Measure one cluster of `nodes` nodes that loses the share `loss` (0 to 1) of its messages.

    `seconds` is the write time per scenario. Without `recovery`, only the load scenario runs.
    """
    started = time.process_time()
    world = World(seed)
    cluster = ScaleCluster(world, nodes, loss, DELAY)
    with undisturbed(), interning(), closing(cluster):
        cluster.found()
        _pass_time(world, cluster.linked)
        world.run_until(world.now + SETTLING)
        start, before = world.now, traffic(cluster)
        cluster.write_for(seconds)
        world.run_until(start + seconds)
        during = traffic(cluster)
        arrivals = _arrivals(world, cluster)
        quiet = arrivals[-1].rounds if len(arrivals) == nodes else None
        after, agreed = traffic(cluster), quiet is not None and cluster.equal()
        burst = partition = None
        if recovery:
            burst = _burst(world, cluster)
            partition = _partition(world, cluster, seconds)
            agreed = agreed and burst is not None and partition is not None and cluster.equal()
    share = nodes * seconds
    return Figures(
        nodes=nodes, loss=loss, seed=seed, seconds=seconds, agreed=agreed,
        rounds=quiet, arrivals=arrivals,
        messages=(during.messages - before.messages) / share, bytes=(during.bytes - before.bytes) / share,
        redundancy=(after.rows_sent - before.rows_sent) / max(1, after.rows_received - before.rows_received),
        burst=burst, partition=partition, processor_seconds=time.process_time() - started,
    )  # fmt: skip


@contextmanager
def interning() -> Iterator[None]:
    """Intern actor ids and member records across all nodes.

    Each node decodes its own copies from messages, which would take a thousand times the memory with a thousand nodes
    in one process.
    """
    actors: dict[int, int] = {}
    records: dict[Any, Any] = {}

    def clock(*given: Any) -> dict[int, int]:
        return {actors.setdefault(actor, actor): seq for actor, seq in read_clock(*given).items()}

    def members(*given: Any) -> tuple[Any, ...]:
        return tuple(records.setdefault(record, record) for record in read_members(*given))

    codecs = "crdtsync.transport.codecs"
    with mock.patch(f"{codecs}.read_clock", clock), mock.patch(f"{codecs}.read_members", members):
        yield


def _arrivals(world: World, cluster: ScaleCluster) -> list[Arrival]:
    """Advance time until every node has caught up. Nodes that have not within `WAIT_MAX` seconds are omitted."""
    started, written = world.now, cluster.written()
    behind = {node: node.engine.ctx.counters.copy() for node in cluster.nodes.values()}
    found = []

    def all_there() -> bool:
        for node in [node for node in behind if node.replica.clock(BUCKET) == written]:
            counted = node.engine.ctx.counters - behind.pop(node)
            rounds = (world.now - started) / SCALE_CONFIG.pull_interval
            found.append(Arrival(rounds, counted["pulls"], counted["pulls_failed"]))
        return not behind

    _pass_time(world, all_there)
    return found


def _burst(world: World, cluster: ScaleCluster) -> float | None:
    for node in cluster.nodes.values():
        for _ in range(BURST):
            cluster.write_one(node)
    return _pass_time(world, cluster.agree)


def _partition(world: World, cluster: ScaleCluster, seconds: float) -> float | None:
    cluster.cut()
    cluster.write_for(seconds)
    world.run_until(world.now + seconds)
    cluster.heal()
    return _pass_time(world, cluster.agree)


def _pass_time(world: World, reached: Callable[[], bool]) -> float | None:
    """Advance time until `reached` is true. Return the seconds that it took, or None on a timeout."""
    started = world.now
    while not reached():
        if world.now >= started + WAIT_MAX:
            return None
        world.run_until(world.now + STEP)
    return world.now - started


def traffic(cluster: ScaleCluster) -> Traffic:
    """Return the traffic so far."""
    network = cluster.network
    return Traffic(network.frames, network.bytes, cluster.counted("rows_sent"), cluster.counted("rows_received"))
