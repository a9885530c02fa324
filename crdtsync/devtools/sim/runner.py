"""One seed from beginning to end: live through the faults, then calm down, agree, and be judged."""

from __future__ import annotations

import gc
import logging
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

import msgspec

from crdtsync.devtools.sim.cluster import Cluster
from crdtsync.devtools.sim.faults import Nemesis
from crdtsync.devtools.sim.plan import Plan, draw
from crdtsync.devtools.sim.world import Violation, World

FORMING_MAX = 60.0  # s of virtual time until the first nodes are one cluster
WORKING_MAX = 120.0  # s until all operations are done, however much is down
SETTLE_MAX = 90.0  # s from the end of the faults until all replicas agree and hold nothing dead
# s for dead rows where not all are linked.  They wait for clocks, and those that were passed on to a node while it had
# a dead link to their author are told to it again one author at a time.
SPARSE_COLLECT_MAX = 600.0
ANSWER_MAX = 10.0  # s until who waits for a token that is lost knows it
REST = 0.9  # s in which nothing happens at the end
TAIL = 60  # lines of the trace that a failure shows


class Overdue(Violation):
    """What was waited for has not come about in its time."""


class Verdict(msgspec.Struct):
    """What became of one seed."""

    seed: int
    ok: bool
    problem: str  # "" when ok
    trace_hash: str
    operations: int
    nodes: int
    virtual_time: float  # s
    settled_in: float  # s of virtual time from the end of the faults
    counters: Counter[str]  # faults and what came of them, as the world saw it
    inside: Counter[str]  # what the nodes counted themselves
    tail: list[str]

    def summary(self) -> str:
        """One line for people."""
        told = "ok" if self.ok else f"FAILED {self.problem}"
        return (
            f"seed {self.seed}: {self.operations} operations on {self.nodes} nodes in {self.virtual_time:.1f} s, "
            f"settled in {self.settled_in:.1f} s, hash {self.trace_hash}: {told}"
        )


@contextmanager
def undisturbed() -> Iterator[None]:
    """Without cyclic garbage collection, and without the nodes' warnings.

    A run makes little garbage in cycles, and a great many objects to look at; all of them are garbage once it has
    ended.  Faults are the point of it, and what the nodes say of them would fill any screen.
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
    """Run one seed, by its own plan or by a given one.  Never raises for what the system under test does wrong."""
    with undisturbed():
        return _judged(seed, trace, plan or draw(seed))


def _judged(seed: int, trace: Callable[[str], None] | None, plan: Plan) -> Verdict:
    """The run itself: nothing of it is held any more when the collector looks again."""
    world = World(seed, trace)
    cluster = Cluster(world, plan)
    problem, settled_in = "", 0.0
    try:
        settled_in = _live(world, cluster, plan)
    except Violation as violation:
        problem = str(violation)
    except Exception as error:
        problem = f"{type(error).__name__}: {error}\n{traceback.format_exc()}"
    finally:
        cluster.close()
    return Verdict(
        seed=seed,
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


def _live(world: World, cluster: Cluster, plan: Plan) -> float:
    cluster.found()
    _wait(world, cluster.formed, FORMING_MAX, "the first nodes became no cluster")
    nemesis = Nemesis(world, cluster, plan)
    nemesis.start()
    cluster.work()
    _wait(world, lambda: "" if cluster.operations >= plan.operations else "too slow", WORKING_MAX, "no progress")
    nemesis.stopped = True
    cluster.calm()
    settled_in = _settle(world, cluster, plan, "no agreement after the faults")
    _wait(world, cluster.waiting, ANSWER_MAX, "a token was waited for in vain")
    cluster.take_writes()
    _settle(world, cluster, plan, "no agreement on the last writes")
    _rest(world, cluster)
    cluster.finish()
    return settled_in


def _settle(world: World, cluster: Cluster, plan: Plan, what: str) -> float:
    """Let time pass until all replicas agree and hold nothing dead; how many s that took."""
    begun = world.awake
    try:
        _wait(world, partial(cluster.settled, collected=False), SETTLE_MAX, what)
    except Overdue:
        if not cluster.replace_last_member():
            raise
        _settle(world, cluster, plan, what)
    _wait(world, cluster.settled, SPARSE_COLLECT_MAX if plan.sparse else SETTLE_MAX, what, begun)
    return world.awake - begun


def _rest(world: World, cluster: Cluster) -> None:
    """With nothing left to do the nodes say no more than their heartbeats, and go on agreeing."""
    before = cluster.network.frames
    world.run_until(world.now + REST)
    if still := cluster.settled():
        raise Violation(f"liveness: agreement did not last: {still}")
    said, most = cluster.network.frames - before, cluster.idle_frames(REST)
    if said > most:
        raise Violation(f"liveness: {said} messages in {REST} s of rest, {most} are enough")


def _wait(world: World, missing: Callable[[], str], most: float, what: str, begun: float | None = None) -> None:
    """Let time pass until nothing is `missing`; a Violation `most` seconds after it has `begun`, by default now."""
    end = (world.awake if begun is None else begun) + most
    while still := missing():
        if world.awake >= end:
            raise Overdue(f"liveness: {what} within {most:.0f} s: {still}")
        world.run_until(world.now + 0.25)
