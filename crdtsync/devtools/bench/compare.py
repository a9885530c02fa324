"""Two runs of one workload, figure by figure, with the band within which a difference may be noise."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from crdtsync.devtools.bench.results import Run
from crdtsync.devtools.bench.stats import Difference, difference
from crdtsync.errors import ConfigError


class Compared(msgspec.Struct, frozen=True):
    """One figure of one system."""

    system: str
    figure: str
    unit: str
    difference: Difference


def compare(before: Run, after: Run) -> Iterator[Compared]:
    """Every figure that both have, of systems that count in both.  Raises ConfigError for runs of different things."""
    check_comparable(before, after)
    for name, old in before.systems.items():
        new = after.systems.get(name)
        if new is None or not (old.counts and new.counts):
            continue
        for figure in after.figures:
            unit, values = after.unit(figure), (old.values(figure), new.values(figure))
            if all(values):
                yield Compared(name, figure, unit.unit, difference(*values, unit.higher))


def check_comparable(before: Run, after: Run) -> None:
    """Refuse runs of different things."""
    if before.workload.name != after.workload.name:
        raise ConfigError(f"One run is of {before.workload.name}, the other of {after.workload.name}.")
    for name in sorted(before.params.keys() | after.params.keys()):
        if before.params.get(name) != after.params.get(name):
            text = f"{name} is {before.params.get(name)} in one run and {after.params.get(name)} in the other."
            raise ConfigError(text, hint="Run both at the same --size and with the same --param.")


def uncounted(run: Run) -> Iterator[str]:
    """Systems whose figures do not count, and why."""
    for name, measured in run.systems.items():
        if not measured.counts:
            why = measured.faults[0] if measured.faults else "its results were wrong"
            yield f"{run.workload.name}: {name} does not count: {why}"
