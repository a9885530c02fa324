"""Many seeds, side by side, and what they met: a histogram of faults, and of what came of them, as JSON and as text."""

from __future__ import annotations

import multiprocessing
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import chain
from pathlib import Path
from statistics import median_low

import msgspec

from crdtsync.devtools.sim.plan import STRIKES, Plan
from crdtsync.devtools.sim.runner import Verdict, run

CHUNK = 20  # seeds that a process takes at a time
STARTED_AGAIN = 1000  # seeds after which a process is replaced: what one run leaves behind is no business of the next
MESSAGES = frozenset((
    "message lost", "message doubled", "message reordered", "message replayed late", "message hours late",
    "link broken",
))  # fmt: skip
FAULTS = (STRIKES - {"join", "leave"}) | MESSAGES  # what makes a seed count
EACH = ("operations", "nodes", "faults", "settled")  # settled: s from the end of the faults to agreement
KNOWN_BY = 20  # first seeds by whose runs the code is known again
KEPT = "campaign.json"
Planner = Callable[[int], Plan]


class Changed(Exception):
    """The first seeds of a report run otherwise now: figures of two programs would be in one report."""


class Report(msgspec.Struct):
    """What became of a campaign, as far as it has come."""

    first: int
    seeds: int = 0  # judged, from `first` on
    without_faults: list[int] = []  # seeds that met none, and do not count
    failed: dict[str, str] = {}  # seed -> problem
    passing: dict[str, str] = {}  # the same of seeds that failed, and no longer do since a mend
    processor_seconds: float = 0.0
    values: dict[str, dict[str, int]] = {}  # of each seed (see EACH): value -> in how many seeds
    met: dict[str, int] = {}  # faults and what came of them, over all seeds
    seeds_with: dict[str, int] = {}  # the same: in how many seeds
    inside: dict[str, int] = {}  # what the nodes counted themselves
    traces: list[str] = []  # hashes of the first seeds' runs, which are the same wherever the same code runs

    def add(self, outcome: Outcome) -> None:
        """Count one more seed."""
        verdict = outcome.verdict
        faults = sum(count for name, count in verdict.counters.items() if name in FAULTS)
        self.seeds += 1
        self.processor_seconds += outcome.processor_seconds
        values = verdict.operations, verdict.nodes, faults, verdict.settled_in
        for name, value in zip(EACH, values, strict=True):
            _count(self.values.setdefault(name, {}), {f"{value:g}": 1})
        _count(self.met, verdict.counters)
        _count(self.seeds_with, dict.fromkeys(+verdict.counters, 1))
        _count(self.inside, verdict.inside)
        if not faults:
            self.without_faults.append(verdict.seed)
        if not verdict.ok:
            self.failed[str(verdict.seed)] = verdict.problem
        if len(self.traces) < KNOWN_BY:
            self.traces.append(verdict.trace_hash)

    def text(self) -> str:
        """For people, and for docs/trust.md."""
        counted = self.seeds - len(self.without_faults)
        lines = [
            f"seeds {self.first} to {self.first + self.seeds - 1}: {counted} with faults, {len(self.failed)} failed, "
            f"{self.processor_seconds / max(1, self.seeds):.3f} s of processor time each",
            *(f"seed {seed}: {problem.splitlines()[0]}" for seed, problem in self.failed.items()),
            *(f"seed {seed} failed, and passes since a mend: {problem.splitlines()[0]}"
              for seed, problem in self.passing.items()),
            "",
            f"{'of each seed':<28}{'least':>10}{'median':>10}{'greatest':>10}",
        ]
        for name, counts in self.values.items():
            values = sorted(chain.from_iterable([float(value)] * count for value, count in counts.items()))
            lines.append(f"{name:<28}{values[0]:>10.4g}{median_low(values):>10.4g}{values[-1]:>10.4g}")
        lines += ["", f"{'met':<28}{'times':>10}{'in seeds':>10}"]
        lines += [f"{name:<28}{count:>10}{self.seeds_with[name]:>10}" for name, count in sorted(self.met.items())]
        lines += ["", f"{'counted by the nodes':<38}{'times':>10}"]
        lines += [f"{name:<38}{count:>10}" for name, count in sorted(self.inside.items())]
        return "\n".join(lines) + "\n"

    def save(self, directory: Path) -> None:
        """Write campaign.json and campaign.txt into a directory that is there."""
        encoded = msgspec.json.format(msgspec.json.encode(self, order="sorted"))
        for name, data in ((KEPT, encoded + b"\n"), ("campaign.txt", self.text().encode())):
            half = directory / f"{name}.new"
            half.write_bytes(data)
            half.replace(directory / name)


def _count(counts: dict[str, int], more: Mapping[str, int]) -> None:
    for name, count in more.items():
        if count:
            counts[name] = counts.get(name, 0) + count


class Outcome(msgspec.Struct):
    """A verdict, and what it took."""

    verdict: Verdict
    processor_seconds: float


def judge(seed: int, planner: Planner) -> Outcome:
    """Run one seed."""
    begun = time.process_time()
    return Outcome(run(seed, plan=planner(seed)), time.process_time() - begun)


def outcomes(seeds: range, planner: Planner, jobs: int) -> Iterator[Outcome]:
    """The outcomes of all seeds, in their order, by `jobs` processes."""
    if jobs <= 1:
        yield from (judge(seed, planner) for seed in seeds)
        return
    context = multiprocessing.get_context("spawn")
    with context.Pool(jobs, maxtasksperchild=STARTED_AGAIN // CHUNK) as pool:
        yield from pool.imap(partial(judge, planner=planner), seeds, CHUNK)


def campaign(
    first: int, last: int, planner: Planner, jobs: int = 1, told: Callable[[Verdict, Report], None] | None = None,
    begun: Report | None = None,
) -> Report:  # fmt: skip
    """Run seeds `first` to `last`; `told` hears of each verdict, and how far the report has come.

    With `begun`, a report of these seeds from the first on, go on where it ends; those that had failed run again: the
    mistake may have been mended.  Raises Changed.
    """
    report = begun or Report(first)
    again = range(first, first + len(report.traces))
    traces = [outcome.verdict.trace_hash for outcome in outcomes(again, planner, jobs)]
    for seed, before, now in zip(again, report.traces, traces, strict=True):
        if before != now and str(seed) not in report.failed:
            raise Changed
    report.traces = traces
    for name in list(report.failed):
        if judge(int(name), planner).verdict.ok:
            report.passing[name] = report.failed.pop(name)
    for outcome in outcomes(range(first + report.seeds, last + 1), planner, jobs):
        report.add(outcome)
        if told is not None:
            told(outcome.verdict, report)
    return report
