"""A node's processor time for new keys from redis-benchmark, without a deadline and with one.

Each part ends when the node is idle again, so it includes checkpoints, the removal and garbage collection.
"""

from __future__ import annotations

import time
from contextlib import closing
from typing import Any

import msgspec

from crdtsync.config import Config
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.redis_server import benchmark
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.usage import cpu_seconds
from crdtsync.kernels import row_dead
from crdtsync.rows.txn import rows_below
from crdtsync.storage.store import Store

UNITS = {
    "plain_cpu": Unit("µs", what="the node's CPU time for a SET"),
    "expiring_cpu": Unit("µs", what="the node's CPU time for a key that is set and expires"),
    "expiry_cost": Unit("", what="the CPU time for a key that is set and expires, in plain SETs"),
}
KEY_RANGE = 2_000_000_000  # so that hardly any key is drawn twice
DISTINCT_SHARE = 0.99
WAITS_MAX = 20  # for the node to become idle
CPU_TICK = 0.01  # s: the resolution of a process's CPU time


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`keys` of each kind, a multiple of `pipeline`. The node is idle once it has done nothing for `quiet` seconds."""

    keys: int
    value_bytes: int
    ttl_ms: int
    connections: int
    pipeline: int
    quiet: float


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    with closing(open_adapter(task.system, task.place)) as system:
        plain = _cpu_per_key(system, params, "plain", 0)
        expiring = _cpu_per_key(system, params, "timed", params.ttl_ms)
    with closing(Store.open(system.directory / "node", Config())) as store:  # unlike a node, it removes nothing
        bucket = store.core.named["default"]
        kept, left = (sum(not row_dead(row) for _, row in rows_below(bucket, key)) for key in (b"plain:", b"timed:"))
    checks = [
        Check("the plain keys are there", kept >= DISTINCT_SHARE * params.keys, f"{kept} of {params.keys}"),
        Check("the other keys were removed", not left, f"{left} are left"),
    ]
    return Sample({"plain_cpu": plain, "expiring_cpu": expiring, "expiry_cost": expiring / plain}, checks)


def _cpu_per_key(system: Any, params: Params, prefix: str, ttl_ms: int) -> float:
    options = ("-c", params.connections, "-P", params.pipeline, "-n", params.keys, "-r", KEY_RANGE)
    command = ("SET", f"{prefix}:__rand_int__", "x" * params.value_bytes, *(("PX", ttl_ms) if ttl_ms else ()))
    before = cpu_seconds([system.data_pid])
    benchmark(system.port, *options, *command)
    time.sleep(ttl_ms / 1000)
    for _ in range(WAITS_MAX):
        used = cpu_seconds([system.data_pid])
        time.sleep(params.quiet)
        if (latest := cpu_seconds([system.data_pid])) - used < 2.5 * CPU_TICK:
            break
    return max(latest - before, CPU_TICK) * 1e6 / params.keys


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
