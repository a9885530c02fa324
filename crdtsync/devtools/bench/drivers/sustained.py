"""Writes to distinct keys across several checkpoints: sustained throughput and call stalls."""

from __future__ import annotations

import random
import time
from array import array
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.drivers.distinct_keys import FIRST, READ_BACK, SECOND, check_values
from crdtsync.devtools.bench.drivers.distinct_keys import verify as verify
from crdtsync.devtools.bench.drivers.stalls import StallMeter, units
from crdtsync.devtools.bench.results import Sample, Unit
from crdtsync.devtools.bench.sample import Task

KINDS = {"new": "writes of new keys", "over": "overwrites in a different order"}
UNITS = {
    f"{kind}_{name}": unit
    for kind, what in KINDS.items()
    for name, unit in {
        "rate": Unit("1/s", higher=True, what=f"{what} per second, until all are in the table on disk", synced=True),
        "seconds": Unit("s", what=f"duration of the {what}"),
        **units("call", "a call"),
    }.items()
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`keys` distinct keys are all written, and then all overwritten if `overwrite` is set."""

    keys: int
    overwrite: bool = True


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    keys = [f"object:{number:09}" for number in range(params.keys)]
    rng = random.Random(task.seed)
    system = open_adapter(task.system, task.place)
    sample = Sample({}, [])
    for kind, value in ({"new": FIRST, "over": SECOND} if params.overwrite else {"new": SECOND}).items():
        rng.shuffle(keys)
        write(system, keys, value, kind, sample)
    sample.checks.append(check_values(system, keys, "the latest values can be read"))
    if system.survives_kill:
        sample.expected = {"keys": keys[: READ_BACK // 2] + keys[-READ_BACK // 2 :]}
    else:
        system.close()
    return sample


def write(system: Any, keys: Sequence[str], value: str, kind: str, sample: Sample) -> None:
    """Write all keys, as many per call as the system takes, and add the figures to `sample`."""
    meter, begin = StallMeter(system), system.clock()
    if system.at_once == 1:
        times = timed(system.put_record, keys, value)
    else:
        columns = [keys[first : first + system.at_once] for first in range(0, len(keys), system.at_once)]
        times = timed(system.put_all, columns, value)
    system.make_durable()
    system.settle()  # include the work that checkpoints have yet to do
    took = system.clock() - begin
    stall_figures, sample.histograms[kind] = meter.figures("call", len(keys), times)
    figures = {"rate": len(keys) / took, "seconds": took, **stall_figures}
    sample.figures |= {f"{kind}_{name}": figure for name, figure in figures.items()}


def timed(call: Callable[[Any, str], object], items: Sequence[Any], value: str) -> array[int]:
    """Return the duration of each call in ns."""
    times, clock = array("Q"), time.perf_counter_ns
    begun = clock()
    for item in items:
        call(item, value)
        done = clock()
        times.append(done - begun)
        begun = done
    return times
