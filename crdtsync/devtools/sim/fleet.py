"""The fleet scenario: three servers, and many edge nodes with a bucket each and a shared catalogue.

A run first measures the servers' traffic without faults. It then injects the faults of its seed, while a tenth of the
devices keep writing offline until the servers have collected tombstones without them. All ordinary checkers apply.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial
from itertools import combinations

import msgspec

from crdtsync.clocks.vector import covers
from crdtsync.datatypes import orset
from crdtsync.devtools.sim.cluster import Cluster
from crdtsync.devtools.sim.faults import Nemesis
from crdtsync.devtools.sim.network import NetworkConditions, Traffic
from crdtsync.devtools.sim.node import SimNode
from crdtsync.devtools.sim.plan import Plan, draw
from crdtsync.devtools.sim.runner import FORMING_MAX, SETTLE_MAX, Verdict, finish_run, run_scenario, undisturbed, wait
from crdtsync.devtools.sim.workload import TAGS, Operation
from crdtsync.devtools.sim.world import Violation, World
from crdtsync.rows import values

SERVERS, CATALOG = 3, "catalog"
SIZES = (25, 50, 100, 250)  # numbers of devices
DEVICES_MIN, DEVICES_MAX = 5, 1000
SEED = 0  # the default
OFFLINE_SHARE = 0.1
LEASE = 3.0  # s
MEASURED, FAULTY = 6.0, 8.0  # seconds of writing without faults, and with them
DEVICE_RATE, CATALOG_RATE = 1.0, 1.0  # operations per second: on each device's bucket, and on the catalogue
SERVER_SHARE = 0.2  # of the operations on a device's bucket, which a server makes
DEVICES_PER_NEMESIS = 25
GROWTH_MAX = 1.15  # factor by which the traffic per device may exceed that of a smaller fleet; the workload is random
# Among three servers, these would leave no fleet to measure, or change the number of servers.
LEFT_OUT = ("join", "leave", "evict by force", "edge joins", "edge leaves", "edge vanishes", "change buckets")


class FleetResult(msgspec.Struct):
    """One run. The traffic is what the mean server sent and received."""

    devices: int
    verdict: Verdict
    steady: Traffic  # per second without faults
    total: Traffic  # of the entire run

    def line(self) -> str:
        """Format the result as a row below `HEADER`."""
        steady, total, counters = self.steady, self.total, self.verdict.counters
        return (
            f"{self.devices:>7}{steady.messages:>12,.0f}{steady.bytes:>11,.0f}{steady.bytes / self.devices:>12,.0f}"
            f"{total.messages:>11,.0f}{total.bytes:>13,.0f}{self.verdict.operations:>12,}"
            f"{counters['returned after its lease']:>9}  {self.verdict.problem.partition(chr(10))[0] or 'converged'}"
        )


HEADER = (
    f"{'':>7}{'a server, per second without faults':>35}{'in the entire run':>24}\n"
    f"{'devices':>7}{'messages':>12}{'bytes':>11}{'per device':>12}{'messages':>11}{'bytes':>13}{'operations':>12}"
    f"{'replayed':>9}"
)


class Fleet(Cluster):
    """A cluster whose devices may write only to their own buckets."""

    def __init__(self, world: World, plan: Plan) -> None:
        super().__init__(world, plan)
        self.writing = False
        self.steady = Traffic()

    def equip(self, edge: SimNode, number: int) -> None:
        """Give a device the catalogue and its own bucket."""
        edge.replica.role = "till"
        self.placer.place(edge, (CATALOG, bucket_of(edge.identity)))

    def working(self) -> bool:
        """Return whether clients are writing."""
        return self.writing

    def buckets_for(self, node: SimNode) -> list[str]:
        """Return the buckets for writes that overlap a sync: a device's own. Those would multiply a server's writes."""
        own = bucket_of(node.identity)
        return [own] if node.edge and node.accepts(own) else []

    def work(self) -> None:
        """Start writing: the devices and the servers to the devices' buckets, and the servers to the catalogue."""
        self.writing = True
        self._write_regularly(CATALOG, None, CATALOG_RATE)
        for node in list(self.nodes.values()):
            if node.edge:
                self._write_regularly(bucket_of(node.name), node, DEVICE_RATE)

    def _write_regularly(self, bucket: str, device: SimNode | None, rate: float) -> None:
        rng = self.world.rng

        def write() -> None:
            if self.writing:
                node = self.nodes[f"n{rng.randrange(SERVERS)}"]
                node = node if device is None or rng.random() < SERVER_SHARE else device
                if node.accepts(bucket):
                    self.operate_on(node, bucket)
                self.world.after(1 / rate, write)

        self.world.after(rng.uniform(0.0, 1 / rate), write)

    def server_traffic(self) -> Traffic:
        """Return what the mean server has sent and received so far."""
        each = [self.network.traffic[f"n{number}"] for number in range(SERVERS)]
        return Traffic(sum(one.messages for one in each) / SERVERS, sum(one.bytes for one in each) / SERVERS)

    def delete_something(self, bucket: str) -> str:
        """Make each server leave a tombstone in a bucket, as a corrupt one may lose its own. Return "" if any did."""
        steps = (orset.ADD, orset.DISCARD)
        operations = [Operation(verb.name, TAGS, values.encode("gone"), verb.run) for verb in steps]
        done = [self.write(server, bucket, operations) for server in self.servers()]
        return "" if any(done) else f"no server accepts a write to {bucket}"

    def not_overtaken(self, devices: Sequence[SimNode]) -> str:
        """Return "" once each device is behind every server's GC horizon of its bucket, else one that is not."""
        servers = [node for node in self.nodes.values() if not node.edge]
        for device in devices:
            bucket = bucket_of(device.name)
            clock = device.replica.clock(bucket)
            if any(not node.accepts(bucket) or covers(clock, node.store.buckets.floor(bucket)) for node in servers):
                return f"{device.name} is not behind all horizons"
        return ""


def bucket_of(device: str) -> str:
    """Return the name of a device's own bucket."""
    return f"store-{device}"


def fleet_plan(seed: int, devices: int) -> Plan:
    """Return the plan of a fleet with the faults of a seed."""
    plan = draw(seed, ("retirement", "edges"))
    rates = {name: rate * plan.duration / FAULTY for name, rate in plan.rates.items() if name not in LEFT_OUT}
    buckets = (CATALOG, *(bucket_of(f"e{number}") for number in range(devices)))
    return msgspec.structs.replace(
        plan, nodes=SERVERS, edges=devices, lease=LEASE, buckets=buckets, rates=rates, duration=FAULTY, stretch=1.0,
        extended=0.0, counting=0.5, ambush=0.0, sparse=False, tight=False,
    )  # fmt: skip


def run_fleet(seed: int, devices: int, trace: Callable[[str], None] | None = None) -> FleetResult:
    """Run the scenario with this many devices."""
    fleet = Fleet(World(seed, trace), fleet_plan(seed, devices))
    with undisturbed():
        verdict = run_scenario(fleet, _run_phases)
    return FleetResult(devices, verdict, fleet.steady, fleet.server_traffic())


def _run_phases(world: World, fleet: Fleet) -> float:
    fleet.network.weather = NetworkConditions()
    fleet.found()
    wait(world, fleet.formed, FORMING_MAX, "the servers did not form a cluster")
    devices = [node for node in fleet.nodes.values() if node.edge]
    wait(world, partial(_loading, devices), FORMING_MAX, "a device did not load its buckets")
    fleet.work()
    world.run_until(world.now + 2 / DEVICE_RATE)  # until all buckets exist
    before = fleet.server_traffic()
    world.run_until(world.now + MEASURED)
    after = fleet.server_traffic()
    fleet.steady = Traffic((after.messages - before.messages) / MEASURED, (after.bytes - before.bytes) / MEASURED)

    absent = world.rng.sample(devices, math.ceil(len(devices) * OFFLINE_SHARE))
    _inject_faults(world, fleet, absent)
    for device in absent:
        wait(world, partial(fleet.delete_something, bucket_of(device.name)), SETTLE_MAX, "no progress")
    wait(world, partial(fleet.not_overtaken, absent), SETTLE_MAX, "a lease did not expire")
    fleet.network.offline.clear()
    settled_in = finish_run(world, fleet)
    for device in absent:
        if not device.replays[bucket_of(device.name)]:
            raise Violation(f"replay: {device.name} was behind the GC horizon, and converged without a replay")
        world.count("returned after its lease")
    return settled_in


def _loading(devices: Sequence[SimNode]) -> str:
    return next((node.name for node in devices if not (node.holds(CATALOG) and node.holds(bucket_of(node.name)))), "")


def _inject_faults(world: World, fleet: Fleet, absent: Sequence[SimNode]) -> None:
    """Run the faulty period, and leave the `absent` devices offline. They keep their disks, so they must replay."""
    names = {node.name for node in absent}
    present = [node.name for node in fleet.nodes.values() if node.edge and node.name not in names]
    # One nemesis for the servers and a few devices, as in an ordinary run, and one for each group of the others.
    groups = [[*(f"n{number}" for number in range(SERVERS)), *present[:SERVERS]]]
    groups += [present[at : at + DEVICES_PER_NEMESIS] for at in range(SERVERS, len(present) - 1, DEVICES_PER_NEMESIS)]
    nemeses = [Nemesis(world, fleet, fleet.plan, frozenset(group)) for group in groups]
    fleet.network.weather = fleet.plan.weather
    fleet.network.offline |= names
    for nemesis in nemeses:
        nemesis.start()
    for device in absent:
        world.after(world.rng.uniform(0.0, 2 * FAULTY / 3), partial(fleet.power_off, device))
    world.run_until(world.now + FAULTY)
    fleet.writing = False
    for nemesis in nemeses:
        nemesis.stopped = True
    fleet.stop_faults()
    fleet.network.offline |= names


def superlinear(results: Sequence[FleetResult]) -> str:
    """Return "" if a server's traffic without faults grows no faster than the number of devices, else where it does."""
    for small, large in combinations(sorted(results, key=lambda result: result.devices), 2):
        for unit in ("messages", "bytes"):
            growth = getattr(large.steady, unit) / getattr(small.steady, unit)
            if growth > GROWTH_MAX * large.devices / small.devices:
                return f"A server's {unit} grow {growth:.1f} times from {small.devices} to {large.devices} devices."
    return ""
