"""Publishes a run of the suite: `python -m benchmarks.publish [RESULTS]`.

It replaces benchmarks/results with the suite's latest runs in RESULTS, and regenerates the table in
docs/benchmarks.md, the overview plot and the figures in the README. Without RESULTS it only regenerates.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from pathlib import Path

from crdtsync.devtools.bench import table
from crdtsync.devtools.bench.overview import overview
from crdtsync.devtools.bench.report import BEGIN, END, block, latest
from crdtsync.devtools.bench.results import Run, save
from crdtsync.devtools.bench.targets import complete
from crdtsync.devtools.bench.workload import QUICK, suite
from crdtsync.errors import ConfigError

ROOT = Path(__file__).parent.parent
RESULTS, PAGE, PLOT, README = "benchmarks/results", "docs/benchmarks.md", "docs/images/targets.svg", "README.md"
HEADLINES = {  # the workload of a ratio in the README: what it measures, and its peer
    "hot-counters": ("increments of one hot counter", "Loro, in memory"),
    "record-ycsb-a": ("reads and updates of records (YCSB A)", "SQLite in WAL mode"),
    "record-load": ("records in a bulk load of a million", "SQLite in WAL mode"),
    "durable-many": ("synced increments from 50 threads, 16 a batch", "Redis with `appendfsync always`"),
    "hub-changes": ("PostgreSQL changes through the hub to Redis", "Debezium, only reading them"),
}


def headlines(runs: Sequence[Run]) -> str:
    """Render the README's figures between their markers."""
    rows = [row for row in complete(runs) if row.judged]
    ratios = {row.workload: row for row in rows if row.target.relative}
    lines = ["| workload | crdtsync, per second | compared with | ratio |", "|---|---|---|---|"]
    for name, (what, peer) in HEADLINES.items():
        if row := ratios.get(name):
            rate, ratio = table.quantity(row.figure, ""), table.quantity(row.ratio, "")
            lines.append(f"| {what} | {rate} | {peer} | **{ratio}** |")
    missed = [row.target.id for row in rows if row.met == "no"]
    outcome = f"**{len(missed)} of the {len(rows)} judged goals are not met** ({table.ids(missed)})."
    return "\n\n".join([BEGIN, "\n".join(lines), outcome if missed else f"All {len(rows)} judged goals are met.", END])


def generated(root: Path) -> dict[str, str]:
    """Return the text that each file must have for the published results."""
    runs = latest(root / RESULTS)
    files = {PLOT: overview(complete(runs))}
    for name, text in ((PAGE, block(runs)), (README, headlines(runs))):
        before, _, rest = (root / name).read_text().partition(BEGIN)
        files[name] = before + text + rest.partition(END)[2]
    return files


def adopt(source: Path, root: Path) -> None:
    """Replace the published results. Raises ConfigError, and changes nothing, unless all of the suite ran correctly."""
    members = {each.name for each in suite()}
    runs = [run for run in latest(source) if run.workload.name in members]
    valid = {run.workload.name for run in runs if run.size != QUICK and run.right and not (run.failed or run.ended)}
    if lacking := " ".join(sorted(members - valid)):
        hint = f"Run `crdtsync bench run --size suite --out {source} {lacking}`."
        raise ConfigError(f"{source} has no complete and correct run of: {lacking}.", hint=hint)
    for path in (root / RESULTS).glob("*.json"):
        path.unlink()
    for run in runs:
        save(run, root / RESULTS / f"{run.workload.name}-{run.size}.json")


def unexplained(root: Path) -> tuple[set[str], set[str]]:
    """Return the missed targets that the page's table of bottlenecks lacks, and the met ones that it still has."""
    section = (root / PAGE).read_text().partition("\n## Bottlenecks\n")[2].partition("\n## ")[0]
    listed = {id for cell in re.findall(r"^\| (.*?) \|", section, re.M) for id in re.findall(r"[A-Z]\d+", cell)}
    rows = complete(latest(root / RESULTS))
    missed = {row.target.id for row in rows if row.met == "no"}
    return missed - listed, listed - {row.target.id for row in rows if row.met != "yes"}


def main(arguments: Sequence[str], root: Path = ROOT) -> None:
    """Publish, and print what is left to edit."""
    if arguments:
        adopt(Path(arguments[0]), root)
    for name, text in generated(root).items():
        (root / name).write_text(text)
        print(f"Wrote {name}")
    for ids, what in zip(unexplained(root), ("add the missed", "remove the met"), strict=True):
        if ids:
            print(f"Under Bottlenecks in {PAGE}, {what} targets {', '.join(sorted(ids))}")


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except ConfigError as error:
        sys.exit(f"{error.message} {error.hint}")
