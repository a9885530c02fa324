"""The table that `crdtsync bench cluster` prints: a row of medians for each type, number of nodes and system."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.devtools.bench.cluster.workloads import LORO
from crdtsync.devtools.bench.drivers.cluster import node_counts
from crdtsync.devtools.bench.plots import number
from crdtsync.devtools.bench.results import Run
from crdtsync.devtools.bench.targets import median

FIGURES = {
    "rate": "writes/s", "cpu_rate": "writes/CPU s", "wire_bytes": "bytes/write", "lag": "lag ms",
    "delay_p50": "delay p50 ms", "delay_p95": "delay p95 ms",
}  # fmt: skip
COLUMNS = ("type", "nodes", "system", *FIGURES.values(), "checks")
ABOUT_LORO = "Loro keeps nothing on disk, and its map stands in for the set. It has no network, and so no delay."


def rows(run: Run) -> Iterator[list[str]]:
    """Yield the cells of a run's rows, in the order of COLUMNS. A figure that was not measured is left empty."""
    counts = node_counts(str(run.params["nodes"]))
    for count in counts:
        point = f"@{count}" if len(counts) > 1 else ""
        for measured in run.systems.values():
            medians = (median(measured.values(name + point)) for name in FIGURES)
            cells = ["" if value is None else number(value) for value in medians]
            yield [str(run.params["type"]), str(count), measured.title, *cells, "passed" if measured.right else "WRONG"]


def footnotes(runs: Sequence[Run]) -> list[str]:
    """Return what a reader must know to compare the rows."""
    return [ABOUT_LORO] if any(LORO in run.systems for run in runs) else []
