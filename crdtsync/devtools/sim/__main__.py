"""python -m crdtsync.sim: run seeds, print a readable trace and the verdict; shrink one that fails; measure crowds."""

from __future__ import annotations

import argparse
import sys
import time
from functools import partial
from pathlib import Path

import msgspec

from crdtsync.devtools.sim.campaign import KEPT, Changed, Report, campaign
from crdtsync.devtools.sim.plan import TROUBLES, Plan, chosen
from crdtsync.devtools.sim.plots import save_plots
from crdtsync.devtools.sim.runner import Verdict, run
from crdtsync.devtools.sim.scale import CROWD
from crdtsync.devtools.sim.shrink import Case, shrink
from crdtsync.devtools.sim.study import Study, study

SAVE_EVERY = 60.0  # s between the reports of a campaign that goes on


def main(arguments: list[str] | None = None, name: str = "python -m crdtsync.sim") -> int:
    """Run the seeds asked for; 0 when all are clean, 1 otherwise.  `name` is what the program is called in its help."""
    parser = argparse.ArgumentParser(prog=name, description="Run clusters in virtual time, with every fault.")
    parser.add_argument("--seed", type=int, help="run one seed")
    parser.add_argument("--seeds", metavar="A..B", help="run seeds A to B (A:B: to B - 1)")
    parser.add_argument("--jobs", type=int, default=1, metavar="N", help="processes that run seeds side by side")
    parser.add_argument("--report", type=Path, metavar="DIR", help="write there what --seeds met, or --nodes gave")
    parser.add_argument("--resume", action="store_true", help="go on with --seeds where the report in DIR ends")
    parser.add_argument("--case", type=Path, metavar="FILE", help="run a case that --shrink has saved")
    parser.add_argument("--trace", action="store_true", help="print every step as it happens")
    parser.add_argument("--without", action="append", default=[], metavar="TROUBLE", help="leave a trouble out")
    parser.add_argument("--only", action="append", default=[], metavar="TROUBLE", help="no trouble but this")
    parser.add_argument("--basic", action="store_true", help="write no extension types, records or deadlines")
    parser.add_argument("--shrink", action="store_true", help="make a seed that fails into a small case, and tell it")
    parser.add_argument("--nodes", metavar="N,N", help="the scale study: clusters of so many nodes, instead of seeds")
    parser.add_argument("--loss", metavar="%,%", default="0,5,20,50", help="of the study: messages lost, in percent")
    parser.add_argument("--seconds", type=float, default=3.0, help="of the study: how long nodes write in each story")
    parser.add_argument("--save", type=Path, metavar="FILE", help="where --shrink saves the case")
    options = parser.parse_args(arguments)
    if options.jobs < 1:
        parser.error("--jobs takes 1 or more")
    if options.shrink and options.seed is None:
        parser.error("--shrink goes with --seed")
    if options.report is not None and options.seeds is None and options.nodes is None:
        parser.error("--report goes with --seeds and --nodes; for one seed, --seeds N..N")
    if options.resume and (options.report is None or options.seeds is None):
        parser.error("--resume goes with --seeds and --report")
    if options.report is not None:
        try:  # now, and not after hours of running
            options.report.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            parser.error(f"--report {options.report}: {error.strerror}")
    if options.nodes is not None:
        return _study(options, parser)
    if [options.seed, options.seeds, options.case].count(None) != 2:
        parser.error("give one of --seed, --seeds, --case and --nodes")
    if options.case is not None:
        return _told(_case(options.case, parser).run(trace=print if options.trace else None), options.trace)
    if options.seeds is not None:
        return _many(*_range(options.seeds, parser), options, parser)
    plan = chosen(options.seed, _left_out(options), not options.basic)
    return _shrink(options.seed, plan, options.save) if options.shrink else _one(options.seed, plan, options.trace)


def _range(text: str, parser: argparse.ArgumentParser) -> tuple[int, int]:
    """First and last seed of "A..B" (B among them) or "A:B" (B not among them)."""
    first, dots, last = text.partition("..") if ".." in text else text.partition(":")
    try:
        seeds = int(first), int(last) - (dots == ":")
    except ValueError:
        parser.error(f"--seeds takes A..B or A:B, not {text!r}")
    if seeds[1] < seeds[0]:
        parser.error(f"--seeds {text} has no seed in it")
    return seeds


def _study(options: argparse.Namespace, parser: argparse.ArgumentParser) -> int:
    """Measure clusters of several sizes, one after the other; what there is is written after each."""
    try:
        nodes = [int(count) for count in options.nodes.split(",")]
        losses = [float(share) / 100 for share in options.loss.split(",")]
    except ValueError:
        parser.error("--nodes takes numbers of nodes, --loss percents, with commas between them")
    members_max = CROWD.members_max
    if min(nodes) < 2 or max(nodes) > members_max or min(losses) < 0 or max(losses) > 0.9 or options.seconds <= 0:
        parser.error(f"--nodes takes 2 to {members_max:,}, --loss 0 to 90, --seconds more than 0")

    def told(so_far: Study) -> None:
        print(so_far.text() if len(so_far.runs) == 1 else so_far.text().splitlines()[-1] + "\n", end="", flush=True)
        if options.report is not None:
            so_far.save(options.report)

    found = study(nodes, losses, options.seed or 0, options.seconds, told)
    if options.report is not None and (why := save_plots(found, options.report)):
        print(why, file=sys.stderr)
    return 0 if all(run.agreed for run in found.runs) else 1


def _left_out(options: argparse.Namespace) -> frozenset[str]:
    """The troubles that are not wanted."""
    unknown = {*options.without, *options.only} - TROUBLES
    if unknown:
        raise SystemExit(f"There is no trouble {sorted(unknown)[0]!r}; there are {', '.join(sorted(TROUBLES))}.")
    return frozenset(options.without) | (TROUBLES - {*options.only} if options.only else frozenset())


def _case(file: Path, parser: argparse.ArgumentParser) -> Case:
    """What `--shrink` has saved in a file."""
    try:
        return msgspec.json.decode(file.read_bytes(), type=Case)
    except OSError as error:
        parser.error(f"--case {file}: {error.strerror}")
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        parser.error(f"--case {file} is not a case that --shrink has saved: {error}")


def _shrink(seed: int, plan: Plan, save: Path | None) -> int:
    """Tell a small case of what a seed finds."""
    case = shrink(seed, plan, told=lambda line: print(line, file=sys.stderr, flush=True))
    if case is None:
        print(f"seed {seed} does not fail")
        return 0
    encoded = msgspec.json.format(msgspec.json.encode(case))
    case.run(trace=print)
    print(f"What is wrong: {case.problem}")
    print(encoded.decode())
    if save is not None:
        save.write_bytes(encoded + b"\n")
    return 1


def _one(seed: int, plan: Plan, trace: bool) -> int:
    return _told(run(seed, print if trace else None, plan), trace)


def _told(verdict: Verdict, trace: bool) -> int:
    if not trace and not verdict.ok:
        print("\n".join(verdict.tail))
    print(verdict.summary())
    for name, count in sorted(verdict.counters.items()):
        print(f"  {count:7} {name}")
    return 0 if verdict.ok else 1


def _many(first: int, last: int, options: argparse.Namespace, parser: argparse.ArgumentParser) -> int:
    """Run seeds `first` to `last`, and say what they met; what there is is written every minute."""
    saved_at = time.monotonic()

    def told(verdict: Verdict, report: Report) -> None:
        nonlocal saved_at
        if not verdict.ok:
            print(verdict.summary(), flush=True)
        if options.report is not None and time.monotonic() - saved_at > SAVE_EVERY:
            report.save(options.report)
            saved_at = time.monotonic()

    planner = partial(chosen, leave_out=_left_out(options), extended=not options.basic)
    begun = _begun(first, options.report / KEPT, parser) if options.resume else None
    try:
        report = campaign(first, last, planner, options.jobs, told, begun)
    except Changed:
        parser.error(f"--resume: seed {first} and those behind it run otherwise now than they did for {options.report}")
    print(report.text(), end="")
    if options.report is not None:
        report.save(options.report)
    return 1 if report.failed else 0


def _begun(first: int, file: Path, parser: argparse.ArgumentParser) -> Report | None:
    """What there is of a campaign."""
    try:
        report = msgspec.json.decode(file.read_bytes(), type=Report)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError, UnicodeDecodeError) as error:
        parser.error(f"--resume: {file} is not the report of a campaign: {error}")
    if report.first != first:
        parser.error(f"--resume: {file} begins with seed {report.first}, and not with {first}")
    if report.seeds and not report.traces:
        parser.error(f"--resume: {file} is of an older version, and does not tell how its seeds ran")
    return report


if __name__ == "__main__":
    sys.exit(main())
