"""`crdtsync bench`: benchmarks crdtsync and comparable systems on this machine."""

from __future__ import annotations

import math
import shlex
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from crdtsync.cli.options import (
    Duration,
    Integer,
    Number,
    Remote,
    address_of,
    connection_options,
    output_option,
    refuse_on_windows,
)
from crdtsync.cli.output import Printer, say, table
from crdtsync.errors import ConfigError

if TYPE_CHECKING:
    from crdtsync.devtools.bench.results import Run
    from crdtsync.devtools.bench.runner import Plan
    from crdtsync.devtools.bench.sample import RunningCluster
    from crdtsync.devtools.bench.workload import Workload

RESULTS = Path("bench-results")
CHECK_FAILED = 5  # exit status: a correctness check failed after a run
FAILED = 1  # exit status: a system produced no result
INTERRUPTED = 130  # exit status: ^C
WORSE = 1  # exit status: a measurement regressed by more than the noise
SIZE = click.Choice(("quick", "suite", "default", "full"))
CLUSTER_TYPE = click.Choice(("gcounter", "pncounter", "orset", "lwwregister"))
FOLDER = click.Path(file_okay=False, path_type=Path)
DOCUMENT = click.Path(exists=True, dir_okay=False, writable=True, path_type=Path)
RESULT = click.Path(exists=True, path_type=Path)


@click.group("bench")
def command() -> None:
    """Benchmark crdtsync and other systems on this machine.

    Requires: pip install '.[bench]'. Other systems that are not installed are skipped.
    """


@command.command("list")
@output_option
def list_workloads(output: str) -> int:
    """List the workloads, with what each measures and the systems it runs on."""
    from crdtsync.devtools.bench.workload import find, names

    rows = (
        {
            "workload": each.name, "targets": ", ".join(sorted({target.id for target in each.targets})),
            "group": each.group, "loop": each.loop, "systems": ", ".join(each.systems), "title": each.title,
        }
        for each in map(find, names())
    )  # fmt: skip
    Printer(output).rows(rows, ("workload", "targets", "loop", "systems", "title", "group"))
    return 0


@command.command("run")
@click.argument("workloads", nargs=-1, metavar="[WORKLOAD]...")
@click.option(
    "--size", type=SIZE, help="Workload size.  [default: `suite`, or the size `default` if you name workloads]"
)
@click.option("--quick", is_flag=True, help="Same as --size quick: takes seconds, and gives only a rough result.")
@click.option(
    "--time",
    "seconds",
    type=Duration(min=0),
    metavar="S",
    help="Do not start another sample once S seconds have passed.",
)
@click.option(
    "--repetitions", type=click.IntRange(min=1), metavar="N", help="Samples per system.  [default: set by the workload]"
)
@click.option(
    "--warm-up", type=click.IntRange(min=0), metavar="N", help="Warm-up samples.  [default: 1; 0 at size suite]"
)
@click.option("--system", "systems", multiple=True, metavar="NAME", help="Run only this system. Repeatable.")
@click.option("--param", "params", multiple=True, metavar="NAME=VALUE", help="Override a parameter. Repeatable.")
@click.option("--seed", type=int, metavar="N", help="Random seed for arrival times and ordering.")
@click.option("--directory", type=FOLDER, metavar="DIR", help="Directory for temporary stores, on the disk to measure.")
@click.option("--out", type=FOLDER, default=RESULTS, metavar="DIR", help=f"Results directory.  [default: {RESULTS}]")
def run_workloads(
    workloads: tuple[str, ...], size: str | None, quick: bool, seconds: float | None, repetitions: int | None,
    warm_up: int | None, systems: tuple[str, ...], params: tuple[str, ...], seed: int | None, directory: Path | None,
    out: Path,
) -> int:  # fmt: skip
    """Run workloads and write a JSON result file for each.

    WORKLOAD is a workload name, a group such as everyday, or a TOML file. Without one, the suite runs: every
    target beside its peer, in an hour or so. Each sample runs in its own process, and the systems take turns.

    Exit status 5 if a correctness check fails after a sample, and 1 if a system produces no result (the other systems
    still run). Results measured before ^C are kept.
    """
    refuse_on_windows("bench run")
    import time

    from crdtsync.devtools.bench import runner
    from crdtsync.devtools.bench.workload import SUITE, with_changes

    changes = dict(parse_param(text) for text in params)
    if quick and size not in (None, "quick"):
        raise ConfigError(f"--quick contradicts --size {size}.")
    size = "quick" if quick else size or ("default" if workloads else SUITE)
    warm_up = int(size != SUITE) if warm_up is None else warm_up
    until = None if seconds is None else time.monotonic() + seconds
    runs = []
    for workload in chosen(workloads):
        needed = workload.compared if size == SUITE or not workloads else ()
        budget = workload.suite.seconds if workload.suite and size == SUITE and not repetitions else math.inf
        plan = runner.Plan(
            size=size, params=with_changes(workload.at(size), changes), systems=systems or needed,
            repetitions=repetitions or workload.repetitions, warm_up=warm_up, budget=budget,
            seed=runner.SEED if seed is None else seed, directory=directory, command=["crdtsync", *sys.argv[1:]],
            until=until,
        )  # fmt: skip
        runs.append(run_and_save(workload, plan, out))
        if runs[-1].ended == runner.INTERRUPTED:
            return INTERRUPTED
    summarize(runs)
    say(f"For all figures, with plots, run: crdtsync bench report {shlex.quote(str(out))}")
    return exit_status(runs)


@command.command("cluster")
@click.option(
    "--nodes",
    metavar="N",
    help="How many nodes to start. A range such as 1-5 measures each size, and plots the results.  [default: 3]",
)
@click.option("--type", "kinds", multiple=True, type=CLUSTER_TYPE, help="Data type. Repeatable.  [default: all four]")
@click.option("--keys", type=Integer(min=1), metavar="N", help="Keys that all nodes write to.  [default: 10000]")
@click.option(
    "--skew",
    type=Number(0, 10),
    metavar="X",
    help="Zipfian exponent of the key distribution. 0 is uniform, and the YCSB benchmark uses 0.99.  [default: 0]",
)
@click.option(
    "--writes", type=Integer(min=1), metavar="N", help="Writes of each node.  [default: 200000; 10000 with --node]"
)
@click.option("--quick", is_flag=True, help="One small sample, which only checks that the benchmark runs.")
@click.option("--repetitions", type=Integer(min=1), metavar="N", help="Samples per system.  [default: 3]")
@click.option("--bucket", metavar="NAME", help="With --node, an empty bucket to write to.  [default: a new one]")
@click.option("--directory", type=FOLDER, metavar="DIR", help="Directory for temporary stores, on the disk to measure.")
@click.option(
    "--out",
    type=FOLDER,
    default=RESULTS / "cluster",
    metavar="DIR",
    help=f"Directory for the results and the report.  [default: {RESULTS.name}/cluster]",
)
@connection_options
def measure_cluster(
    remote: Remote, kinds: tuple[str, ...], quick: bool, repetitions: int | None, bucket: str | None,
    directory: Path | None, out: Path, **shape: str | float | None,
) -> int:  # fmt: skip
    """Measure a cluster in which every node writes, until all have converged.

    It starts node processes, and runs the same workload on the CRDT library Loro for comparison. It prints the
    converged writes per second, the bytes on the wire and the delay until a write is visible, checks every value, and
    writes a report with plots.

    To measure a running cluster instead, pass --node once for each of its nodes. CRDTSYNC_NODE is ignored. The command
    writes only to a bucket of its own, which it empties afterwards, even after ^C.

    Exit status 5 if a value is wrong, and 1 if a system produces no result.
    """
    refuse_on_windows("bench cluster")
    from crdtsync.devtools.bench import runner
    from crdtsync.devtools.bench.cluster.workloads import workload_of

    if remote.named and shape["nodes"] is not None:
        raise click.UsageError("--nodes starts new nodes, and --node names running ones. Pass only one of them.")
    if bucket is not None and not remote.named:
        raise click.UsageError("--bucket applies to a running cluster. Name its nodes with --node.")
    size = "quick" if quick else "default"
    changes = {name: value for name, value in shape.items() if value is not None}
    addressed = len(remote.nodes) if remote.named else 0
    workloads = [workload_of(kind, size, changes, addressed) for kind in dict.fromkeys(kinds or CLUSTER_TYPE.choices)]
    out.mkdir(parents=True, exist_ok=True)
    runs = []
    with running_cluster(remote, bucket) if remote.named else nullcontext() as running:
        for workload in workloads:
            plan = runner.Plan(
                size=size, params=workload.params, repetitions=repetitions or (1 if quick else workload.repetitions),
                warm_up=0, directory=directory, command=["crdtsync", *sys.argv[1:]], running=running,
            )  # fmt: skip
            runs.append(run_and_save(workload, plan, out))
            if runs[-1].ended == runner.INTERRUPTED:
                break
    if measured := [run for run in runs if run.systems]:
        write_pages(measured, out)
        summarize_cluster(measured)
    return exit_status(runs)


# The benchmark loads a running cluster only if the command line says so, whatever the environment holds.
for option in measure_cluster.params:
    if isinstance(option, click.Option) and option.name == "node":
        option.envvar, option.help = None, "A running node: host:port, unix:PATH or its data directory. Repeatable."


@contextmanager
def running_cluster(remote: Remote, bucket: str | None) -> Iterator[RunningCluster]:
    """Connect to each of the named nodes, and borrow a bucket for the duration of the block."""
    from crdtsync.devtools.bench.cluster.running import borrowed, new_bucket_name
    from crdtsync.devtools.bench.sample import RunningCluster

    name = new_bucket_name() if bucket is None else bucket
    with ExitStack() as stack:
        clients = [stack.enter_context(remote.client([node])) for node in remote.nodes]
        stack.enter_context(borrowed(clients, name, say))
        addresses = [address_of(node) for node in remote.nodes]
        yield RunningCluster(addresses, name, {"timeout": remote.timeout, **remote.security})


def summarize_cluster(runs: list[Run]) -> None:
    """Print the figures of each cluster on standard output, and then the targets."""
    from crdtsync.devtools.bench.cluster.summary import COLUMNS, footnotes, rows

    for line in table([row for run in runs for row in rows(run)], COLUMNS, headings_as_given=True):
        click.echo(line)
    summarize(runs)
    for line in footnotes(runs):
        say(line)


@command.command("compare")
@click.argument("before", type=RESULT)
@click.argument("after", type=RESULT)
@output_option
def compare_results(before: Path, after: Path, output: str) -> int:
    """Compare two result files, or two directories of them, measurement by measurement.

    A difference is significant if the medians differ by more than the noise of both runs. Systems with invalid results
    are skipped and listed. Exit status 1 if a measurement is worse, or if a system's results in AFTER are invalid.
    """
    from crdtsync.devtools.bench.compare import compare, uncounted
    from crdtsync.devtools.bench.report import latest

    old, new = ({(run.workload.name, run.size == "full"): run for run in latest(place)} for place in (before, after))
    both = [each for each in old if each in new]
    if not both:
        raise ConfigError(f"{before} and {after} have no workload in common.")
    rows = [
        {
            "workload": old[key].workload.name, "system": each.system, "figure": each.figure, "unit": each.unit,
            "before": rounded(each.difference.before.median), "after": rounded(each.difference.after.median),
            "change": f"{each.difference.ratio - 1:+.1%}", "noise": f"{each.difference.band:.1%}",
            "verdict": each.difference.verdict,
        }
        for key in both
        for each in compare(old[key], new[key])
    ]  # fmt: skip
    left_out = [[line for key in both for line in uncounted(runs[key])] for runs in (old, new)]
    for place, lines in zip((before, after), left_out, strict=True):
        for line in lines:
            say(f"{place}: {line}")
    if not rows:
        raise ConfigError(f"{before} and {after} have no system with valid results in common.")
    columns = ("workload", "system", "figure", "unit", "before", "after", "change", "noise", "verdict")
    Printer(output).rows(rows, columns)
    return WORSE if left_out[1] or any(row["verdict"] == "worse" for row in rows) else 0


@command.command("report")
@click.argument("results", type=RESULT, default=RESULTS, metavar="[RESULTS]")
@click.option("--out", type=FOLDER, metavar="DIR", help="Report directory.  [default: next to the results]")
@click.option(
    "--markdown",
    "documents",
    multiple=True,
    type=DOCUMENT,
    metavar="FILE",
    help="Also write the table of targets between the markers in this Markdown file. Repeatable.",
)
def write_report(results: Path, out: Path | None, documents: tuple[Path, ...]) -> int:
    """Print the table of performance targets, and write report.md and report.html with plots.

    It uses the latest result of each workload.
    """
    from crdtsync.devtools.bench.report import latest, put_block

    runs = latest(results)
    for document in documents:
        put_block(document, runs)
        click.echo(str(document))
    write_pages(runs, out or (results if results.is_dir() else results.parent))
    summarize(runs)
    return 0


def run_and_save(workload: Workload, plan: Plan, out: Path) -> Run:
    """Run a workload and write its result file, unless it was interrupted before its first sample."""
    from crdtsync.devtools.bench import runner
    from crdtsync.devtools.bench.results import save

    run = runner.run(workload, plan, say)
    if run.ended:
        say(f"{workload.name} ended early: {run.ended}")
    if run.systems or run.ended != runner.INTERRUPTED:
        path = out / f"{workload.name}-{datetime.now(UTC):%Y%m%dT%H%M%S}.json"
        save(run, path)
        click.echo(str(path))
    return run


def exit_status(runs: list[Run]) -> int:
    """Return the exit status for the worst outcome of these runs."""
    from crdtsync.devtools.bench import runner

    if any(run.ended == runner.INTERRUPTED for run in runs):
        return INTERRUPTED
    if not all(run.right for run in runs):
        return CHECK_FAILED
    return FAILED if any(run.failed or run.ended for run in runs) else 0


def write_pages(runs: list[Run], place: Path) -> None:
    """Write report.html and report.md into a directory, and print their paths."""
    from crdtsync.devtools.bench.report import markdown, page

    place.mkdir(parents=True, exist_ok=True)
    for name, text in (("report.html", page(runs)), ("report.md", markdown(runs))):
        (place / name).write_text(text)
        click.echo(str(place / name))


def chosen(workloads: tuple[str, ...]) -> list[Workload]:
    """Return the named workloads, or those of the suite."""
    from crdtsync.devtools.bench.workload import select, suite

    return [each for name in workloads for each in select(name)] or suite()


def parse_param(text: str) -> tuple[str, str]:
    """Split NAME=VALUE. Raises ConfigError."""
    name, sign, value = text.partition("=")
    if not sign or not name:
        raise ConfigError(f"--param is {text!r}; it must be NAME=VALUE.")
    return name, value


def rounded(value: float) -> float:
    """Round to four significant digits."""
    return float(f"{value:.4g}")


def summarize(runs: list[Run]) -> None:
    """Print the table of targets on standard error."""
    from crdtsync.devtools.bench.table import COLUMNS, cells, footnotes
    from crdtsync.devtools.bench.targets import verdicts

    if rows := verdicts(runs):
        for line in table([cells(row) for row in rows], COLUMNS):
            click.echo(line, err=True)
        for line in footnotes(rows):
            say(line)
