"""The simulator's command line: run seeds, shrink a failing one, or run the scale study or the fleet scenario."""

from __future__ import annotations

import argparse
import sys
import time
from functools import partial
from pathlib import Path

import msgspec

from crdtsync.devtools.sim.campaign import REPORT_FILE, CodeChanged, Report, campaign
from crdtsync.devtools.sim.fleet import DEVICES_MAX, DEVICES_MIN, HEADER, SEED, SIZES, run_fleet, superlinear
from crdtsync.devtools.sim.plan import ALL_FAULTS, FEATURES, Plan, chosen
from crdtsync.devtools.sim.plots import save_plots
from crdtsync.devtools.sim.runner import Verdict, run
from crdtsync.devtools.sim.scale import SCALE_CONFIG
from crdtsync.devtools.sim.shrink import Case, shrink
from crdtsync.devtools.sim.study import Study, study

SAVE_EVERY = 60.0  # seconds between saves of a running campaign's report


def main(arguments: list[str] | None = None, name: str = "python -m crdtsync.devtools.sim") -> int:
    """Run the command and return 0 if every run passes, else 1. `name` is the program name in the help text."""
    parser = argparse.ArgumentParser(
        prog=name,
        description="Run clusters in virtual time and inject faults.",
        epilog="For the hub's simulator, see: crdtsync simulate --hub --help",
    )
    parser.add_argument("--seed", type=int, help="run one seed")
    parser.add_argument("--seeds", metavar="A..B", help="run seeds A to B (A:B: to B - 1)")
    parser.add_argument("--jobs", type=int, default=1, metavar="N", help="number of worker processes")
    parser.add_argument("--report", type=Path, metavar="DIR", help="save the report of --seeds or --nodes in DIR")
    parser.add_argument("--resume", action="store_true", help="continue --seeds from the report in DIR")
    parser.add_argument("--case", type=Path, metavar="FILE", help="run a case saved by --shrink")
    parser.add_argument("--trace", action="store_true", help="print every step as it happens")
    parser.add_argument("--without", action="append", default=[], metavar="FAULT", help="disable a fault (repeatable)")
    parser.add_argument("--only", action="append", default=[], metavar="FAULT", help="disable all other faults")
    parser.add_argument("--basic", action="store_true", help="write no extension types, records or deadlines")
    parser.add_argument(
        "--with", dest="features", action="append", choices=FEATURES, help="use exactly these features (repeatable)"
    )
    parser.add_argument("--shrink", action="store_true", help="reduce a failing seed to a small case and print it")
    parser.add_argument("--nodes", metavar="N,N", help="run the scale study with these cluster sizes")
    parser.add_argument(
        "--fleet", nargs="?", const=",".join(map(str, SIZES)), metavar="N,N",
        help="run 3 servers with this many edge nodes, under the faults of --seed (default: %(const)s)",
    )  # fmt: skip
    parser.add_argument("--loss", metavar="%,%", default="0,5,20,50", help="scale study: message loss in percent")
    parser.add_argument("--seconds", type=float, default=3.0, help="scale study: write time per scenario")
    parser.add_argument("--save", type=Path, metavar="FILE", help="where --shrink saves the case")
    options = parser.parse_args(arguments)
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    if options.shrink and options.seed is None:
        parser.error("--shrink requires --seed")
    if options.report is not None and options.seeds is None and options.nodes is None:
        parser.error("--report requires --seeds or --nodes; for one seed, use --seeds N..N")
    if options.resume and (options.report is None or options.seeds is None):
        parser.error("--resume requires --seeds and --report")
    if options.report is not None:
        try:  # fail now, not after hours of running
            options.report.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            parser.error(f"--report {options.report}: {error.strerror}")
    if options.fleet is not None:
        return _fleet(options, parser)
    if options.nodes is not None:
        return _study(options, parser)
    if [options.seed, options.seeds, options.case].count(None) != 2:
        parser.error("pass exactly one of --seed, --seeds, --case or --nodes")
    if options.case is not None:
        case = _load_case(options.case, parser)
        return print_verdict(case.run(trace=print if options.trace else None), options.trace)
    if options.seeds is not None:
        return _run_campaign(*seed_range(options.seeds, parser), options, parser)
    plan = chosen(options.seed, _disabled_faults(options), not options.basic, options.features)
    return _shrink(options.seed, plan, options.save) if options.shrink else _run_seed(options.seed, plan, options.trace)


def seed_range(text: str, parser: argparse.ArgumentParser) -> tuple[int, int]:
    """Return the first and last seed of "A..B" (B included) or "A:B" (B excluded)."""
    first, dots, last = text.partition("..") if ".." in text else text.partition(":")
    try:
        seeds = int(first), int(last) - (dots == ":")
    except ValueError:
        parser.error(f"--seeds takes A..B or A:B, not {text!r}")
    if seeds[1] < seeds[0]:
        parser.error(f"--seeds {text} is an empty range")
    return seeds


def _study(options: argparse.Namespace, parser: argparse.ArgumentParser) -> int:
    """Measure each cluster size in turn, saving the results after each."""
    try:
        nodes = [int(count) for count in options.nodes.split(",")]
        losses = [float(share) / 100 for share in options.loss.split(",")]
    except ValueError:
        parser.error("--nodes takes comma-separated node counts and --loss comma-separated percentages")
    members_max = SCALE_CONFIG.members_max
    if min(nodes) < 2 or max(nodes) > members_max or min(losses) < 0 or max(losses) > 0.9 or options.seconds <= 0:
        parser.error(f"--nodes takes 2 to {members_max:,}, --loss 0 to 90, --seconds more than 0")

    def progress(so_far: Study) -> None:
        print(so_far.text() if len(so_far.runs) == 1 else so_far.text().splitlines()[-1] + "\n", end="", flush=True)
        if options.report is not None:
            so_far.save(options.report)

    found = study(nodes, losses, options.seed or 0, options.seconds, progress)
    if options.report is not None and (why := save_plots(found, options.report)):
        print(why, file=sys.stderr)
    return 0 if all(run.agreed for run in found.runs) else 1


def _fleet(options: argparse.Namespace, parser: argparse.ArgumentParser) -> int:
    """Run the fleet scenario at each size, and compare the servers' traffic."""
    sizes = [int(size) if size.isdecimal() else 0 for size in options.fleet.split(",")]
    if not all(DEVICES_MIN <= size <= DEVICES_MAX for size in sizes):
        parser.error(f"--fleet takes comma-separated numbers of devices from {DEVICES_MIN} to {DEVICES_MAX:,}")
    print(HEADER)
    results = []
    seed = SEED if options.seed is None else options.seed
    for size in sizes:
        results.append(run_fleet(seed, size, print if options.trace else None))
        print(results[-1].line(), flush=True)
        if not results[-1].verdict.ok:
            return print_verdict(results[-1].verdict, options.trace)
    too_fast = superlinear(results)
    print(too_fast or "A server's traffic grows no faster than the number of devices.")
    return 1 if too_fast else 0


def _disabled_faults(options: argparse.Namespace) -> frozenset[str]:
    """Return the faults that --without and --only disable."""
    unknown = {*options.without, *options.only} - ALL_FAULTS
    if unknown:
        raise SystemExit(f"Unknown fault {sorted(unknown)[0]!r}. Choose from: {', '.join(sorted(ALL_FAULTS))}.")
    return frozenset(options.without) | (ALL_FAULTS - {*options.only} if options.only else frozenset())


def _load_case(file: Path, parser: argparse.ArgumentParser) -> Case:
    """Load a case that `--shrink` saved."""
    try:
        return msgspec.json.decode(file.read_bytes(), type=Case)
    except OSError as error:
        parser.error(f"--case {file}: {error.strerror}")
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        parser.error(f"--case {file} is not a case saved by --shrink: {error}")


def _shrink(seed: int, plan: Plan, save: Path | None) -> int:
    """Shrink a failing seed and print the smallest case with its trace."""
    case = shrink(seed, plan, progress=lambda line: print(line, file=sys.stderr, flush=True))
    if case is None:
        print(f"seed {seed} does not fail")
        return 0
    encoded = msgspec.json.format(msgspec.json.encode(case))
    case.run(trace=print)
    print(f"Problem: {case.problem}")
    print(encoded.decode())
    if save is not None:
        save.write_bytes(encoded + b"\n")
    return 1


def _run_seed(seed: int, plan: Plan, trace: bool) -> int:
    return print_verdict(run(seed, print if trace else None, plan), trace)


def print_verdict(verdict: Verdict, trace: bool) -> int:
    if not trace and not verdict.ok:
        print("\n".join(verdict.tail))
    print(verdict.summary())
    for name, count in sorted(verdict.counters.items()):
        print(f"  {count:7} {name}")
    return 0 if verdict.ok else 1


def _run_campaign(first: int, last: int, options: argparse.Namespace, parser: argparse.ArgumentParser) -> int:
    """Run seeds `first` to `last` and print the report. With --report, also save it every minute."""
    saved_at = time.monotonic()

    def progress(verdict: Verdict, report: Report) -> None:
        nonlocal saved_at
        if not verdict.ok:
            print(verdict.summary(), flush=True)
        if options.report is not None and time.monotonic() - saved_at > SAVE_EVERY:
            report.save(options.report)
            saved_at = time.monotonic()

    disabled = _disabled_faults(options)
    planner = partial(chosen, leave_out=disabled, extended=not options.basic, features=options.features)
    previous = _load_report(first, options.report / REPORT_FILE, parser) if options.resume else None
    try:
        report = campaign(first, last, planner, options.jobs, progress, previous)
    except CodeChanged:
        parser.error(f"--resume: the code or the options differ from those of {options.report}; start a new report")
    print(report.text(), end="")
    if options.report is not None:
        report.save(options.report)
    return 1 if report.failed else 0


def _load_report(first: int, file: Path, parser: argparse.ArgumentParser) -> Report | None:
    """Load the report of the campaign to resume, or return None if there is none."""
    try:
        report = msgspec.json.decode(file.read_bytes(), type=Report)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError, UnicodeDecodeError) as error:
        parser.error(f"--resume: {file} is not a campaign report: {error}")
    if report.first != first:
        parser.error(f"--resume: {file} begins with seed {report.first}, not {first}")
    if report.seeds and not report.traces:
        parser.error(f"--resume: {file} is from an older version and has no trace hashes; start a new report")
    return report


if __name__ == "__main__":
    sys.exit(main())
