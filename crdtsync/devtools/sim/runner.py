"""One run from start to finish: inject faults, stop them, wait for convergence, and run the final checks."""

from __future__ import annotations

import gc
import logging
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TypeVar

import msgspec

from crdtsync.devtools.sim.cluster import Cluster
from crdtsync.devtools.sim.faults import Nemesis
from crdtsync.devtools.sim.plan import Plan, draw
from crdtsync.devtools.sim.world import Violation, World

FORMING_MAX = 60.0  # seconds of virtual time for the initial nodes to form a cluster
WORKING_MAX = 120.0  # seconds for all operations to finish, however many nodes are down
SETTLE_MAX = 90.0  # seconds from the end of the faults until the replicas converge and hold no tombstones
# Seconds to collect tombstones without a full mesh. Collection waits for version vectors, and those that were forwarded
# to a node while its link to their author was dead are resent one author at a time.
SPARSE_COLLECT_MAX = 600.0
ANSWER_MAX = 10.0  # seconds until a wait for a lost token is answered
CLEANUP_SOON, CLEANUP_LATE = 45.0, 600.0  # seconds in which retirement usually ends, and after a wrong guess
RETIREMENTS_MAX = 8  # retirement steps that may interrupt the idle time
IDLE_TIME = 0.9  # idle seconds at the end of a run
TAIL = 60  # lines of the trace that a failure shows
C = TypeVar("C", bound=Cluster)


class Overdue(Violation):
    """A liveness condition did not hold within its time limit."""


class Verdict(msgspec.Struct):
    """The result of one seed."""

    seed: int
    ok: bool
    problem: str  # "" when ok
    trace_hash: str
    operations: int
    nodes: int
    virtual_time: float  # s
    settled_in: float  # seconds of virtual time from the end of the faults to convergence
    counters: Counter[str]  # faults and their consequences, as counted by the simulator
    inside: Counter[str]  # totals of the nodes' own counters
    tail: list[str]

    def summary(self) -> str:
        """Return a one-line summary."""
        outcome = "ok" if self.ok else f"FAILED {self.problem}"
        return (
            f"seed {self.seed}: {self.operations} operations on {self.nodes} nodes in {self.virtual_time:.1f} s, "
            f"settled in {self.settled_in:.1f} s, hash {self.trace_hash}: {outcome}"
        )


@contextmanager
def undisturbed() -> Iterator[None]:
    """Disable Python's cyclic garbage collector and the nodes' log output.

    A run creates many objects but little cyclic garbage, and all of them are garbage when it ends. Faults are expected,
    and the nodes' warnings about them would flood the terminal.
    """
    log, collecting = logging.getLogger("crdtsync"), gc.isenabled()
    level = log.level
    gc.disable()
    log.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        log.setLevel(level)
        if collecting:
            gc.enable()


def run(seed: int, trace: Callable[[str], None] | None = None, plan: Plan | None = None) -> Verdict:
    """Run one seed under its own plan or `plan`, passing each trace line to `trace`.

    A failure of the system under test is reported in the verdict and never raised.
    """
    with undisturbed():  # the run's objects are unreferenced by the time that the collector is re-enabled
        return run_scenario(Cluster(World(seed, trace), plan or draw(seed)), _run_phases)


def run_scenario(cluster: C, phases: Callable[[World, C], float]) -> Verdict:
    """Take a new cluster through `phases`, which returns the seconds that it took to converge."""
    world, problem, settled_in = cluster.world, "", 0.0
    try:
        settled_in = phases(world, cluster)
    except Violation as violation:
        problem = str(violation)
    except Exception as error:
        problem = f"{type(error).__name__}: {error}\n{traceback.format_exc()}"
    finally:
        cluster.close()
    return Verdict(
        seed=world.seed,
        ok=not problem,
        problem=problem,
        trace_hash=world.trace_hash(),
        operations=cluster.operations,
        nodes=len(cluster.nodes),
        virtual_time=world.awake,
        settled_in=settled_in,
        counters=world.counters,
        inside=cluster.totals,
        tail=world.lines[-TAIL:] if problem else [],
    )


def _run_phases(world: World, cluster: Cluster) -> float:
    plan = cluster.plan
    cluster.found()
    wait(world, cluster.formed, FORMING_MAX, "the initial nodes did not form a cluster")
    nemesis = Nemesis(world, cluster, plan)
    nemesis.start()
    cluster.work()
    wait(world, lambda: "" if cluster.operations >= plan.operations else "too slow", WORKING_MAX, "no progress")
    nemesis.stopped = True
    cluster.stop_faults()
    return finish_run(world, cluster)


def finish_run(world: World, cluster: Cluster) -> float:
    """Require convergence now that the faults have stopped, and run the final checks. Return the seconds it took."""
    plan = cluster.plan
    settled_in = _settle(world, cluster, plan, "no convergence after the faults")
    wait(world, cluster.waiting, ANSWER_MAX, "a wait for a token got no answer")
    limit = SPARSE_COLLECT_MAX if plan.sparse else SETTLE_MAX
    wait(world, partial(cluster.extended.sweeps.finish, world.wall_ms()), limit, "expired keys were not removed")
    cluster.check_writable()
    _settle(world, cluster, plan, "no convergence after the final writes")
    _check_idle(world, cluster)
    cluster.finish()
    return settled_in


def _settle(world: World, cluster: Cluster, plan: Plan, what: str) -> float:
    """Advance time until the replicas converge and hold no tombstones. Return the seconds that it took."""
    started = world.awake
    try:
        wait(world, partial(cluster.settled, collected=False), SETTLE_MAX, what)
    except Overdue:
        if not cluster.replace_last_member():
            raise
        _settle(world, cluster, plan, what)
    wait(world, cluster.settled, SPARSE_COLLECT_MAX if plan.sparse else SETTLE_MAX, what, started)
    return world.awake - started


def _check_idle(world: World, cluster: Cluster) -> None:
    """Check that an idle cluster forgets what has ended, stays converged and sends only heartbeats."""
    for _ in range(RETIREMENTS_MAX):
        _await_cleanup(world, cluster)
        before, marker_writes = cluster.network.frames, cluster.checkers.marker_writes
        world.run_until(world.now + IDLE_TIME)
        if cluster.checkers.marker_writes == marker_writes:
            break
    else:
        raise Violation("liveness: the idle cluster does not stop retiring actors")
    if pending := cluster.settled():
        raise Violation(f"liveness: the cluster did not stay converged: {pending}")
    sent, limit = cluster.network.frames - before, cluster.idle_frames(IDLE_TIME)
    if sent > limit:
        raise Violation(f"liveness: {sent} messages in {IDLE_TIME} s while idle, the limit is {limit}")


def _await_cleanup(world: World, cluster: Cluster) -> None:
    """Advance time until ended actors are retired and leases have expired. The longest timeouts are slept through."""
    try:
        wait(world, cluster.leftovers, CLEANUP_SOON, "no cleanup")
    except Overdue:
        world.count("slow cleanup")
        cluster.sleep(CLEANUP_LATE)
        wait(world, cluster.leftovers, SPARSE_COLLECT_MAX if cluster.plan.sparse else SETTLE_MAX, "no cleanup")


def wait(world: World, missing: Callable[[], str], limit: float, what: str, started: float | None = None) -> None:
    """Advance time until `missing` returns "". Raises Overdue `limit` seconds after `started` (default: now)."""
    end = (world.awake if started is None else started) + limit
    while pending := missing():
        if world.awake >= end:
            raise Overdue(f"liveness: {what} within {limit:.0f} s: {pending}")
        world.run_until(world.now + 0.25)
