"""Writes to distinct keys for as long as several checkpoints take: what lasts, and for how long a call is held up."""

from __future__ import annotations

import random
import time
from array import array
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.drivers.distinct_keys import FIRST, LOOKED_AT, SECOND, look
from crdtsync.devtools.bench.drivers.distinct_keys import verify as verify
from crdtsync.devtools.bench.drivers.stalls import Lasting, units
from crdtsync.devtools.bench.results import Sample, Unit
from crdtsync.devtools.bench.sample import Task

KINDS = {"new": ("writes of new keys", FIRST), "over": ("writes over keys, in another order,", SECOND)}
UNITS = {
    f"{kind}_{name}": unit
    for kind, (what, _) in KINDS.items()
    for name, unit in {
        "rate": Unit("1/s", higher=True, what=f"{what} a second, until the table on the disk has all", synced=True),
        "seconds": Unit("s", what=f"for how long there were {what}"),
        **units("call", "a call"),
    }.items()
}


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`keys` distinct keys, all written, then all written over."""

    keys: int


def measure(task: Task, params: Params) -> Sample:
    """One sample."""
    keys = [f"object:{number:09}" for number in range(params.keys)]
    chance = random.Random(task.seed)
    system = open_adapter(task.system, task.place)
    sample = Sample({}, [])
    for kind, (_, value) in KINDS.items():
        chance.shuffle(keys)
        write(system, keys, value, kind, sample)
    sample.checks.append(look(system, keys, "what was written last can be read"))
    if system.survives_kill:
        sample.expected = {"keys": keys[: LOOKED_AT // 2] + keys[-LOOKED_AT // 2 :]}
    else:
        system.close()
    return sample


def write(system: Any, keys: Sequence[str], value: str, kind: str, sample: Sample) -> None:
    """Write all keys, as many in a call as the system takes, and note the figures."""
    lasting, begin = Lasting(system), system.clock()
    if system.at_once == 1:
        times = timed(system.put_record, keys, value)
    else:
        columns = [keys[first : first + system.at_once] for first in range(0, len(keys), system.at_once)]
        times = timed(system.put_all, columns, value)
    system.make_durable()
    system.settle()  # else what is still to be written by a checkpoint would be left out
    took = system.clock() - begin
    besides, sample.histograms[kind] = lasting.figures("call", len(keys), times)
    figures = {"rate": len(keys) / took, "seconds": took, **besides}
    sample.figures |= {f"{kind}_{name}": figure for name, figure in figures.items()}


def timed(call: Callable[[Any, str], object], items: Sequence[Any], value: str) -> array[int]:
    """How long each call took, in ns."""
    times, clock = array("Q"), time.perf_counter_ns
    begun = clock()
    for item in items:
        call(item, value)
        done = clock()
        times.append(done - begun)
        begun = done
    return times
