"""Figures shared by the long closed-loop drivers: call stalls, checkpoints and WAL bytes per write."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from crdtsync.devtools.bench import histograms
from crdtsync.devtools.bench.results import Unit


def units(prefix: str, call: str) -> dict[str, Unit]:
    """Return the units of the figures that `StallMeter` reports. `call` describes what is timed."""
    return {
        "checkpoints": Unit("", higher=True, what="checkpoints during the sample"),
        "journal_bytes": Unit("B", what="WAL bytes per write"),
        **{f"{prefix}_{at}": Unit("ms", what=f"service time of {call}, {at}, closed loop") for at in histograms.POINTS},
    }


class StallMeter:
    """Measures a system's background work from its creation until `figures` is called."""

    def __init__(self, system: Any) -> None:
        self.system = system
        self.before: dict[str, int] = system.background_work()

    def figures(self, prefix: str, writes: int, times: Iterable[int]) -> tuple[dict[str, float], str]:
        """Return the figures and the encoded histogram for `writes` writes, made in calls that took `times` ns."""
        after = self.system.background_work()
        histogram = histograms.of(times)
        figures = histograms.percentiles(histogram, prefix)
        if after:
            figures["checkpoints"] = after["checkpoints"] - self.before["checkpoints"]
            figures["journal_bytes"] = (after["journal_bytes"] - self.before["journal_bytes"]) / max(writes, 1)
        return figures, histograms.packed(histogram)
