"""Figure-by-figure comparison of two runs of one workload, with a noise band."""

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
    """Yield each figure that both runs have, for systems valid in both. Raises ConfigError if not comparable."""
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
    """Raise ConfigError unless both runs have the same workload and parameters."""
    if before.workload.name != after.workload.name:
        raise ConfigError(f"The runs are of different workloads: {before.workload.name} and {after.workload.name}.")
    for name in sorted(before.params.keys() | after.params.keys()):
        if before.params.get(name) != after.params.get(name):
            text = f"{name} is {before.params.get(name)} in one run and {after.params.get(name)} in the other."
            raise ConfigError(text, hint="Run both at the same --size and with the same --param.")


def uncounted(run: Run) -> Iterator[str]:
    """Yield a message for each system whose figures are invalid, with the reason."""
    for name, measured in run.systems.items():
        if not measured.counts:
            reason = measured.faults[0] if measured.faults else "its results were wrong"
            yield f"{run.workload.name}: {name} does not count: {reason}"
