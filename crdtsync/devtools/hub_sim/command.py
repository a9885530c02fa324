"""The command line of the hub's simulator: `crdtsync simulate --hub`."""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from crdtsync.devtools.hub_sim.plan import Plan
from crdtsync.devtools.hub_sim.plants import PLANTS, planted
from crdtsync.devtools.hub_sim.runner import draw, run, run_orders
from crdtsync.devtools.hub_sim.scenarios import SCENARIOS
from crdtsync.devtools.hub_sim.shrink import shrink
from crdtsync.devtools.sim.__main__ import print_verdict, seed_range
from crdtsync.devtools.sim.campaign import Report, outcomes
from crdtsync.devtools.sim.runner import Verdict


def main(arguments: list[str], name: str) -> int:
    """Returns 0 if every run passes, and otherwise 1.  `name` is that of the program, for the help."""
    parser = _parser(name)
    options = parser.parse_args(arguments)
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    if options.orders < 1 or (options.order or 0) < 0:
        parser.error("--orders must be at least 1, and --order at least 0")
    if sys.flags.hash_randomization:  # the hub iterates over sets of texts, so a run depends on their hashes
        variables = os.environ | {"PYTHONHASHSEED": "0", "PYTHONPATH": os.pathsep.join(sys.path)}
        return subprocess.call([sys.executable, "-P", "-m", __name__, *arguments], env=variables)
    if options.seeds is not None:
        if options.trace or options.shrink:
            parser.error("--trace and --shrink require --seed or --case")
        return _run_campaign(*seed_range(options.seeds, parser), options)
    plan = draw(options.seed, options.scenario) if options.case is None else _load(options.case, parser)
    plan = plan if options.order is None else replace(plan, order=options.order)
    source = _source_of(plan.seed, options.scenario) if options.case is None else ["--case", str(options.case)]
    with planted(options.plant):
        plan, verdict = run_orders(plan, options.orders, print if options.trace else None)
        if options.shrink and not verdict.ok:
            return _shrink(plan, options.save)
    if options.shrink:
        print(f"seed {plan.seed} does not fail in order {plan.order}")
        return 0
    return print_verdict(_with_replay(verdict, source, plan.order, options.plant), options.trace)


def run_seed(seed: int, scenario: str = "", plant: str = "", order: int = 0, orders: int = 1) -> Verdict:
    """Try a seed's plan in so many orders, from `order` on.  A failure ends with the command that replays it."""
    with planted(plant):
        plan, verdict = run_orders(replace(draw(seed, scenario), order=order), orders)
    return _with_replay(verdict, _source_of(seed, scenario), plan.order, plant)


def _source_of(seed: int, scenario: str) -> list[str]:
    return ["--seed", str(seed), *(["--scenario", scenario] if scenario else [])]


def _with_replay(verdict: Verdict, source: list[str], order: int, plant: str) -> Verdict:
    if verdict.ok:
        return verdict
    arguments = [*source, "--order", str(order), *(["--plant", plant] if plant else []), "--trace"]
    command = f"crdtsync simulate --hub {shlex.join(arguments)}"
    return replace(verdict, problem=f"{verdict.problem}\nReplay it: {command}")


def _parser(name: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=name,
        description="Run the hub in virtual time, with systems in memory, and inject faults.",
        epilog="known bugs:\n" + "\n".join(f"  {plant.name}: {plant.description}" for plant in PLANTS),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--hub", action="store_true", help="simulate the hub instead of the store")
    runs = parser.add_mutually_exclusive_group(required=True)
    runs.add_argument("--seed", type=int, help="run one seed")
    runs.add_argument("--seeds", metavar="A..B", help="run seeds A to B (A:B: to B - 1)")
    runs.add_argument("--case", type=Path, metavar="FILE", help="run a plan saved by --shrink")
    parser.add_argument("--orders", type=int, default=1, metavar="N", help="try each plan in N orders of its steps")
    parser.add_argument("--order", type=int, metavar="N", help="begin with this order (default: 0, or a case's own)")
    parser.add_argument("--jobs", type=int, default=1, metavar="N", help="number of worker processes")
    parser.add_argument("--trace", action="store_true", help="print the writes, the faults and the hub's log")
    parser.add_argument("--shrink", action="store_true", help="reduce a failing run to a small one and print it")
    parser.add_argument("--save", type=Path, metavar="FILE", help="where --shrink saves the plan")
    parser.add_argument("--scenario", choices=list(SCENARIOS), default="", help="use this one for every seed")
    bugs = [plant.name for plant in PLANTS]
    parser.add_argument("--plant", choices=bugs, default="", metavar="BUG", help="put a known bug into the hub")
    return parser


def _load(file: Path, parser: argparse.ArgumentParser) -> Plan:
    try:
        return msgspec.json.decode(file.read_bytes(), type=Plan)
    except OSError as error:
        parser.error(f"--case {file}: {error.strerror}")
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        parser.error(f"--case {file} is not a plan saved by --shrink: {error}")


def _shrink(plan: Plan, save: Path | None) -> int:
    smallest = shrink(plan, lambda line: print(line, file=sys.stderr, flush=True)) or plan
    if save is not None:
        save.write_bytes(msgspec.json.format(msgspec.json.encode(smallest)) + b"\n")
    print(smallest.hub_file)
    print(run(smallest, print).summary())
    return 1


def _run_campaign(first: int, last: int, options: argparse.Namespace) -> int:
    report = Report(first)
    run_one: Callable[[int], Verdict] = partial(
        run_seed, scenario=options.scenario, plant=options.plant, order=options.order or 0, orders=options.orders
    )
    for outcome in outcomes(range(first, last + 1), run_one, options.jobs):
        report.add(outcome)
        if not outcome.verdict.ok:
            print(outcome.verdict.summary(), flush=True)
    print(report.text(), end="")
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], "crdtsync simulate"))
