"""The plan of a run, drawn from its seed: the cluster size, the workload and the faults."""

from __future__ import annotations

import random
from collections.abc import Collection
from fnmatch import fnmatchcase

import msgspec

from crdtsync.devtools.sim.network import NetworkConditions

NODES_MAX = 6
SPARSE_NODES = 7  # too many nodes for a full mesh when gossip is sparse
MINIMAL_DELAY = (0.0005, 0.003)  # message delay in seconds when the `delay` fault is disabled

WEATHER = frozenset(("loss", "doubled", "reordered", "breaks", "late", "stale"))
CLOCKS = frozenset(("skew", "drift"))  # wrong from the start, unlike "clock step" and "clock jump"
CUTS = frozenset(("cut in halves", "cut off a minority", "cut in a ring", "isolate", "one way", "swizzle"))
MACHINES = frozenset(("power", "power in a write", "kill", "kill in a write", "pause", "sleep", "absence"))
DISKS = frozenset((
    "disk full", "disk error", "write error", "flip in the journal", "flip in the table", "old copy", "clone",
    "lost disk",
))  # fmt: skip
MEMBERSHIP = frozenset(("join", "leave", "evict", "evict by force"))
CHURN = frozenset(("restart", "change buckets", "edge offline", "edge joins", "edge leaves", "edge vanishes"))
DISASTERS = frozenset(("roll back servers", "restore servers"))
# Faults that `faults.Nemesis` injects at random times.
INJECTED = CUTS | MACHINES | DISKS | MEMBERSHIP | CHURN | DISASTERS | {"break links", "clock step", "clock jump"}
ALL_FAULTS = WEATHER | CLOCKS | INJECTED | {"delay"}

FEATURES = ("retirement", "placement", "edges")
FEATURES_FROM = 20_000_000  # the first seed that draws features; lower seeds keep their schedules
DISASTERS_FROM = 30_000_000  # from this seed on, every run has edge nodes, and most lose the state of all servers
PAGES_FROM = 40_000_000  # from this seed on, runs write packed records, and only every fourth has such disasters
SLOWER = 5.0  # factor on the duration of a run with features: a retirement or a lease takes many heartbeats
MILD_SHARE = 0.7  # of those runs lose few messages; in the others, little becomes stable before the faults stop
BUCKETS = ("default", "shop-1", "shop-2")  # of a run with placement or edge nodes
Patterns = tuple[str, ...]
EVERYTHING: Patterns = ("*",)
PATTERNS: tuple[Patterns, ...] = (
    EVERYTHING, ("default",), ("shop-*",), ("shop-1",), ("default", "shop-1"), ("default", "shop-2"),
    ("default", "shop-*"),
)  # fmt: skip


class Plan(msgspec.Struct):
    """The parameters of one run. `rates` maps a fault to its occurrences per second of virtual time (0: never)."""

    nodes: int
    operations: int
    duration: float  # seconds over which the operations are spread
    weather: NetworkConditions
    skews: tuple[float, ...]  # error of each node's wall clock, in seconds
    rates: dict[str, float]
    drifts: tuple[float, ...] = (1.0,) * NODES_MAX  # rate of each node's clocks, relative to true time
    buckets: tuple[str, ...] = ("default",)
    batches: float = 0.1  # share of operations that are batches
    requests: float = 0.0  # share of writes that have a request id and may be retried
    cold: float = 0.0  # share of operations that go to one of many keys instead of the few hot ones
    small_parts: bool = False  # split deltas into many chunks
    long_transfers: bool = False  # use a snapshot transfer for all but the smallest deltas
    sparse: bool = False  # gossip as in a large cluster: each node sends to one peer, which forwards
    star: bool = False  # only the founder listens, and the other members are its spokes
    tight: bool = False  # minimal buffers, and one transfer at a time
    stretch: float = 1.0  # factor on all durations, so that temporary faults outlast the nodes' timeouts
    extended: float = 0.0  # share of calls that the extended workload makes: extension types, records, expiry
    pages: float = 0.0  # share of calls that write pages of records, or change those records; needs `extended`
    overlap: float = 0.5  # share of syncs and commits during which clients write
    counting: float = 0.0  # share of the basic workload that only updates, resets and removes counters
    retire_after: int = 0  # the nodes' setting; 0 disables retirement
    ambush: float = 0.0  # share of the steps of retirements that meet a fault and counter resets at once
    placement: tuple[Patterns, ...] = ()  # the buckets that each initial member holds; empty if all hold everything
    edges: int = 0  # edge nodes at the start, besides `nodes`
    lease: float = 0.0  # seconds of an edge node's lease


def draw(seed: int, features: Collection[str] | None = None) -> Plan:
    """Return the plan of a seed: at least 300 operations on at least 3 nodes, with a mix of faults.

    `features` replaces the seed's own choice among `FEATURES`.
    """
    rng = random.Random(f"plan {seed}")
    nodes = rng.choice((3, 3, 3, 3, 3, 3, 4, 5))
    duration = rng.uniform(1.5, 2.5)
    faults = _common_faults(rng) | _rare_faults(random.Random(f"rare {seed}"))
    faults |= _evictions(random.Random(f"strife {seed}"))
    rates = {name: rate / duration for name, rate in faults.items()}
    plan = Plan(
        nodes=nodes,
        operations=rng.randint(300, 310),
        duration=duration,
        weather=_weather(rng),
        skews=tuple(rng.choice((0.0, 0.0, 0.0, 0.05, -0.05, 0.5, -2.0)) for _ in range(NODES_MAX)),
        rates=rates,
        buckets=rng.choice((("default",), ("default",), ("default", "other"))),
        batches=rng.choice((0.0, 0.1, 0.3)),
        small_parts=rng.random() < 0.4,
        long_transfers=rng.random() < 0.15,
        requests=rng.choice((0.0, 0.1, 0.4)),
        cold=rng.choice((0.0, 0.1, 0.4)),
    )
    if rng.random() < 0.3:
        plan.drifts = tuple(rng.choice((1.0, 1.0, 0.98, 1.02, 0.8, 1.25)) for _ in range(NODES_MAX))
    if not faulty(plan):
        plan.rates["power"] = 1 / duration
    _modes(plan, random.Random(f"modes {seed}"))
    plan.extended = random.Random(f"extended share {seed}").choice((0.2, 0.5, 0.8))
    features = _features(seed) if features is None else features
    has_disasters = _allows_disasters(seed) and "edges" in features
    if has_disasters:
        plan.nodes = random.Random(f"servers {seed}").choice((1, 2, min(plan.nodes, 5)))
    _add_features(plan, seed, features)
    if has_disasters:
        _add_disasters(plan, random.Random(f"disasters {seed}"))
    if seed >= PAGES_FROM:
        plan.pages, plan.extended = random.Random(f"pages share {seed}").choice((0.3, 0.7)), max(plan.extended, 0.2)
    return plan


def _allows_disasters(seed: int) -> bool:
    return seed >= DISASTERS_FROM and (seed < PAGES_FROM or seed % 4 == 0)


def _features(seed: int) -> list[str]:
    """Draw at least one of `FEATURES`, or none for a seed below `FEATURES_FROM`."""
    subset = random.Random(f"features {seed}").randrange(1, 2 ** len(FEATURES)) if seed >= FEATURES_FROM else 0
    always = ("edges",) if _allows_disasters(seed) else ()
    return [name for bit, name in enumerate(FEATURES) if subset >> bit & 1 or name in always]


def _add_disasters(plan: Plan, rng: random.Random) -> None:
    """Add rollbacks and restores of all servers. A backup of one member restores no cluster with placed buckets."""
    plan.edges = max(plan.edges, rng.randint(1, 3))
    plan.rates["roll back servers"] = rng.choice((0, 1, 2)) / plan.duration
    plan.rates["restore servers"] = 0.0 if plan.placement else rng.choice((0, 1, 2)) / plan.duration
    plan.rates["edge offline"] /= 2  # a lease delays the collection that makes a disaster hard


def _add_features(plan: Plan, seed: int, features: Collection[str]) -> None:
    """Lengthen the run, and add each feature with the events that exercise it."""
    if features and plan.stretch == 1.0:
        plan.duration *= SLOWER
        plan.rates = {name: rate / SLOWER for name, rate in plan.rates.items()}
    if features:
        plan.overlap /= SLOWER  # otherwise these writes would use up the operations in a fraction of the time
    if features and random.Random(f"mild {seed}").random() < MILD_SHARE:
        plan.weather.loss = min(plan.weather.loss, 0.05)
    counts: dict[str, float] = {}
    if "retirement" in features:
        rng = random.Random(f"retirement {seed}")
        plan.retire_after, plan.counting = rng.choice((1, 1, 1, 2, 2, 3, 4)), rng.choice((0.0, 0.5, 0.9))
        plan.extended = rng.choice((0.0, 0.2, plan.extended))
        plan.ambush = rng.choice((0.0, 0.2, 0.5))
        counts["restart"] = rng.choice((4, 6, 8)) + plan.retire_after
    if "placement" in features:
        rng = random.Random(f"placement {seed}")
        plan.buckets, plan.placement = BUCKETS, _placement(rng, plan.nodes)
        counts["change buckets"] = rng.choice((1, 4, 10))
    if "edges" in features:
        rng = random.Random(f"edges {seed}")
        plan.buckets, plan.edges, plan.lease = BUCKETS, rng.randint(1, 3), rng.choice((1.5, 3.0, 15.0))
        counts["edge offline"] = rng.choice((1, 3))
        counts.setdefault("change buckets", rng.choice((0, 2)))
        counts |= {name: rng.choice((0, 1)) for name in ("edge joins", "edge leaves", "edge vanishes")}
    plan.rates |= {name: count / plan.duration for name, count in counts.items()}


def _placement(rng: random.Random, nodes: int) -> tuple[Patterns, ...]:
    """Draw each member's patterns, such that every bucket has a holder."""
    while True:
        placement = tuple(rng.choice(PATTERNS) for _ in range(nodes))
        if all(any(names(patterns, bucket) for patterns in placement) for bucket in BUCKETS):
            return placement


def names(patterns: Patterns, bucket: str) -> bool:
    """Return whether one of the patterns matches a bucket. The checkers do not rely on the product's matching."""
    return any(fnmatchcase(bucket, pattern) for pattern in patterns)


def basic(seed: int) -> Plan:
    """Return the plan of a seed with the basic workload only. The recorded regression seeds use this plan."""
    return msgspec.structs.replace(draw(seed), extended=0.0, pages=0.0)


def _modes(plan: Plan, rng: random.Random) -> None:
    """Turn on the modes that only a few runs use."""
    plan.sparse, plan.tight = rng.random() < 0.1, rng.random() < 0.1
    if rng.random() < 0.1:  # links keep the transport's guarantees, so tokens are checked more strictly
        plan.weather = msgspec.structs.replace(plan.weather, loss=0.0, reordered=0.0, late=0.0, stale=0.0)
    if rng.random() < 0.03:
        plan.stretch = 8.0
        plan.duration *= plan.stretch
        plan.rates = {name: rate / plan.stretch for name, rate in plan.rates.items()}
    if plan.sparse and rng.random() < 0.5:
        plan.nodes = SPARSE_NODES


def faulty(plan: Plan) -> bool:
    """Return whether a plan has any fault."""
    weather = any(getattr(plan.weather, name) for name in WEATHER)
    return weather or any(rate for name, rate in plan.rates.items() if name not in ("join", "leave"))


def _weather(rng: random.Random) -> NetworkConditions:
    slow = rng.choice((MINIMAL_DELAY, (0.001, 0.03), (0.01, 0.15)))
    weather = NetworkConditions(delay=slow, breaks=rng.choice((0.0, 0.2, 1.0)))
    if rng.random() < 0.6:
        weather.loss = rng.choice((0.01, 0.05, 0.2, 0.5))
        weather.breaks = min(weather.breaks, 0.05 / weather.loss)  # otherwise no link lasts through the handshake
    if rng.random() < 0.5:
        weather.doubled = rng.choice((0.02, 0.1, 0.3))
    if rng.random() < 0.5:
        weather.reordered = rng.choice((0.02, 0.1, 0.3))
    if rng.random() < 0.4:
        weather.late = rng.choice((0.01, 0.05))
    if rng.random() < 0.2:
        weather.stale = rng.choice((0.01, 0.05))
    return weather


def _common_faults(rng: random.Random) -> dict[str, float]:
    """Draw the mean number of occurrences per run of each common fault."""
    counts: dict[str, float] = {}
    if rng.random() < 0.6:
        counts |= {"cut in halves": rng.choice((1, 3)), "isolate": rng.choice((0, 2)), "one way": rng.choice((0, 2))}
        counts |= {"cut off a minority": rng.choice((0, 1)), "cut in a ring": rng.choice((0, 1))}
        counts["swizzle"] = rng.choice((0, 1))
    if rng.random() < 0.4:
        counts["break links"] = rng.choice((2, 6))
    if rng.random() < 0.6:
        counts |= {"power": rng.choice((1, 3)), "power in a write": rng.choice((0, 2))}
    if rng.random() < 0.5:
        counts |= {"kill": rng.choice((1, 3)), "kill in a write": rng.choice((0, 2)), "pause": rng.choice((0, 2))}
    if rng.random() < 0.3:
        counts |= {"disk full": rng.choice((1, 2)), "disk error": rng.choice((0, 1)), "write error": rng.choice((0, 1))}
    if rng.random() < 0.4:
        counts |= {"join": rng.choice((1, 2)), "leave": rng.choice((0, 1)), "evict": rng.choice((0, 1))}
    if rng.random() < 0.3:
        counts["clock step"] = 2
    if rng.random() < 0.1:
        counts |= {"old copy": 1, "lost disk": rng.choice((0, 0.5))}
    return counts


def _rare_faults(rng: random.Random) -> dict[str, float]:
    """Draw the faults that lengthen a run or destroy a disk. Few runs have more than one or two of them."""
    rare = (
        ("sleep", 0.12, 1), ("absence", 0.1, 1), ("clock jump", 0.12, 2), ("flip in the journal", 0.08, 2),
        ("flip in the table", 0.12, 4), ("clone", 0.07, 1),
    )  # fmt: skip
    return {name: rate for name, share, rate in rare if rng.random() < share}


def _evictions(rng: random.Random) -> dict[str, float]:
    """Draw concurrent evictions by several operators. Few runs have them, but those have many."""
    counts: dict[str, float] = {}
    if rng.random() < 0.1:
        counts |= {"evict": rng.choice((3, 8)), "evict by force": rng.choice((0, 0, 2))}
    return counts


def without(plan: Plan, fault: str) -> Plan:
    """Return the plan with one of `ALL_FAULTS` disabled."""
    replace = msgspec.structs.replace
    if fault == "delay":
        return replace(plan, weather=replace(plan.weather, delay=MINIMAL_DELAY))
    if fault in WEATHER:
        return replace(plan, weather=replace(plan.weather, **{fault: 0.0}))
    if fault == "skew":
        return replace(plan, skews=(0.0,) * NODES_MAX)
    if fault == "drift":
        return replace(plan, drifts=(1.0,) * NODES_MAX)
    return replace(plan, rates={**plan.rates, fault: 0.0})


def chosen(
    seed: int, leave_out: frozenset[str] = frozenset(), extended: bool = True, features: Collection[str] | None = None
) -> Plan:
    """Return the plan of a seed with some of `ALL_FAULTS` disabled, with or without the extended workload."""
    plan = draw(seed, features)
    if not extended:
        plan.extended = plan.pages = 0.0
    for fault in sorted(leave_out):
        plan = without(plan, fault)
    return plan
