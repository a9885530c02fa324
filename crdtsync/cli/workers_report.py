"""Formats the workers in `status()`, for `crdtsync status` and `crdtsync workers`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from crdtsync.cli.output import table
from crdtsync.daemon.escape import safe

Status = Mapping[str, Any]


def _listed(numbers: Iterable[int]) -> str:
    return ", ".join(map(str, numbers)) or "-"


def table_of(status: Status) -> Iterator[str]:
    """Yield a table with a row for each worker."""
    rows = [
        [
            safe(worker["name"]),
            worker["state"],
            str(worker["pid"] or "-"),
            f"{worker['restarts']:,}",
            _listed(worker["partitions"]),
            _listed(worker["copying"]),
        ]
        for worker in status["workers"]["each"]
    ]
    yield from table(rows, ("worker", "state", "process", "restarts", "partitions", "copying"))


def warnings(status: Status) -> Iterator[str]:
    """Yield a warning for each worker that is down or stuck."""
    if not (workers := status["workers"]):
        return
    for worker in workers["each"]:
        if worker["state"] == "down":
            yield f"The worker {worker['name']} is down. {worker['problem']}"
        elif worker["problem"] and worker["state"] != "starting":
            yield f"The worker {worker['name']}: {worker['problem']}"
    if workers["problem"]:
        yield f"Partitions cannot be moved: {workers['problem']}"


def progress(status: Status) -> str:
    """Describe what a change of the workers is waiting for."""
    each = status["workers"]["each"]
    doing = [f"{worker['name']} is {worker['state']}." for worker in each if worker["state"] in ("starting", "leaving")]
    doing += [f"{worker['name']} is copying {_listed(worker['copying'])}." for worker in each if worker["copying"]]
    return " ".join([*doing, *warnings(status)]) or "Partitions are being handed over."
