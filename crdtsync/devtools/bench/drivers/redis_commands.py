"""Five commands of the Redis protocol, one after the other on one server, as redis-benchmark sends them."""

from __future__ import annotations

from typing import Any

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.redis_server import benchmark
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.usage import cpu_seconds

COMMANDS = ("set", "get", "incr", "hset", "sadd")
UNITS = {
    **{f"{name}_rate": Unit("1/s", higher=True, what=f"{name.upper()} commands per second") for name in COMMANDS},
    "server_cpu": Unit("µs", what="the server's CPU time per command, over all five"),
}
VALUE_BYTES = 3  # redis-benchmark's default
AT_ONCE = 1000  # keys that a check reads with one command
DISTINCT_TOLERANCE = 0.1  # by which the number of keys that were drawn may differ from the expected one


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`requests` of each command, a multiple of `pipeline`, on `keys` random keys, fields or members."""

    requests: int
    keys: int
    connections: int
    pipeline: int

    def options(self) -> tuple[object, ...]:
        """Return the options of redis-benchmark."""
        return "-c", self.connections, "-P", self.pipeline, "-n", self.requests, "-r", self.keys


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    system = open_adapter(task.system, task.place)
    try:
        before = cpu_seconds([system.data_pid])
        figures = {f"{name}_rate": benchmark(system.port, *params.options(), "-t", name) for name in COMMANDS}
        figures["server_cpu"] = (cpu_seconds([system.data_pid]) - before) * 1e6 / (len(COMMANDS) * params.requests)
        return Sample(figures, _checks(system.client, params))
    finally:
        system.close()


def _checks(client: Any, params: Params) -> list[Check]:
    values = _stored(client, "key", params)
    sizes = {"keys": len(values), "fields": client.hlen("myhash"), "members": client.scard("myset")}
    return [
        counted(client, params),
        Check("every key has its value", len(set(values)) == 1 and len(values[0]) == VALUE_BYTES),
        *(drawn(what, size, params) for what, size in sizes.items()),
    ]


def _stored(client: Any, prefix: str, params: Params) -> list[bytes]:
    keys = [f"{prefix}:{number:012}" for number in range(params.keys)]
    pages = (client.mget(keys[at : at + AT_ONCE]) for at in range(0, len(keys), AT_ONCE))
    return [value for page in pages for value in page if value is not None]


def counted(client: Any, params: Params) -> Check:
    """Check that the counters add up to the requests."""
    total = sum(map(int, _stored(client, "counter", params)))
    return Check("every increment was applied once", total == params.requests, f"{total} of {params.requests}")


def drawn(what: str, size: int, params: Params) -> Check:
    """Check that there are about as many distinct names as the requests should have drawn."""
    expected = params.keys * (1 - (1 - 1 / params.keys) ** params.requests)
    return Check(f"the {what} are there", abs(size / expected - 1) < DISTINCT_TOLERANCE, f"{size} of {expected:.0f}")


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
