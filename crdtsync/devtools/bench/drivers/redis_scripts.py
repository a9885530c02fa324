"""A leaderboard's ZADD and a rate limiter's script, one after the other, as redis-benchmark sends them."""

from __future__ import annotations

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.adapters.redis_server import benchmark
from crdtsync.devtools.bench.drivers.redis_commands import Params, counted, drawn, verify
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.devtools.bench.usage import cpu_seconds

__all__ = ["UNITS", "Params", "measure", "verify"]

UNITS = {
    "zadd_rate": Unit("1/s", higher=True, what="ZADD commands per second"),
    "script_rate": Unit("1/s", higher=True, what="scripts of INCR and EXPIRE per second"),
    "server_cpu": Unit("µs", what="the server's CPU time per command, over both"),
}
SCRIPT = "local count = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], ARGV[1]) return count"
WINDOW_SECONDS = 3600


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    system = open_adapter(task.system, task.place)
    try:
        client = system.client
        commands = {
            "zadd_rate": ("ZADD", "ranking", "__rand_int__", "member:__rand_int__"),
            "script_rate": ("EVALSHA", client.script_load(SCRIPT), 1, "counter:__rand_int__", WINDOW_SECONDS),
        }
        before = cpu_seconds([system.data_pid])
        figures = {name: benchmark(system.port, *params.options(), *command) for name, command in commands.items()}
        figures["server_cpu"] = (cpu_seconds([system.data_pid]) - before) * 1e6 / (len(commands) * params.requests)
        keys = client.info("keyspace")["db0"]
        timed = Check("every counter has a deadline", keys["expires"] >= keys["keys"] - 1 > 0)
        return Sample(figures, [counted(client, params), drawn("members", client.zcard("ranking"), params), timed])
    finally:
        system.close()
