"""Writes and overwrites of distinct keys in random order, timed until the calls return and until they are synced."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

import msgspec

from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task

UNITS = {
    "rate": Unit("1/s", higher=True, what="new keys per second, until the calls return"),
    "synced_rate": Unit("1/s", higher=True, what="new keys per second, until all are synced", synced=True),
    "overwrite_rate": Unit("1/s", higher=True, what="overwrites per second, until the calls return"),
    "overwrite_synced_rate": Unit("1/s", higher=True, what="overwrites per second, until synced", synced=True),
}
READ_BACK = 1000  # keys that are read back
FIRST, SECOND = "first value of twenty", "other value of twenty"


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`keys` distinct keys."""

    keys: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample."""
    keys = [f"object:{number:09}" for number in range(params.keys)]
    random.Random(task.seed).shuffle(keys)
    system = open_adapter(task.system, task.place)
    figures = fill(system, keys, FIRST, "")
    figures |= fill(system, keys, SECOND, "overwrite_")
    checks = [check_values(system, keys, "the latest values can be read")]
    if system.survives_kill:
        return Sample(figures, checks, expected={"keys": keys[: READ_BACK // 2] + keys[-READ_BACK // 2 :]})
    system.close()
    return Sample(figures, checks)


def fill(system: Any, keys: Sequence[str], value: str, prefix: str) -> dict[str, float]:
    """Write all keys and return the rates."""
    begin = system.clock()
    system.put_all(keys, value)
    returned = system.clock()
    figures = {f"{prefix}rate": len(keys) / (returned - begin)}
    if system.make_durable():
        figures[f"{prefix}synced_rate"] = len(keys) / (system.clock() - begin)
    return figures


def check_values(system: Any, keys: Sequence[str], what: str) -> Check:
    """Check that the first and last keys hold the second value."""
    asked = {*keys[:READ_BACK], *keys[-READ_BACK:]}
    wrong = sum(value != SECOND for value in system.holds(sorted(asked)).values())
    return Check(what, wrong == 0, f"{wrong} of {len(asked)} keys are wrong" if wrong else "")


def verify(task: Task, params: Params) -> list[Check]:
    """Check that the values survived kill -9."""
    system = open_adapter(task.system, task.place)
    check = check_values(system, (task.expected or {})["keys"], "nothing is lost with kill -9")
    system.close()
    return [check]
