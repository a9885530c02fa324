"""What a closed loop meets when it lasts: calls that are held up, checkpoints, and what the journal takes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from crdtsync.devtools.bench import histograms
from crdtsync.devtools.bench.results import Unit


def units(prefix: str, call: str) -> dict[str, Unit]:
    """Of the figures that `Lasting` tells; `call` says what is timed."""
    return {
        "checkpoints": Unit("", higher=True, what="checkpoints meanwhile"),
        "journal_bytes": Unit("B", what="bytes of the journal for each write"),
        **{f"{prefix}_{at}": Unit("ms", what=f"service time of {call}, {at}, closed loop") for at in histograms.POINTS},
    }


class Lasting:
    """From here until the figures are asked for."""

    def __init__(self, system: Any) -> None:
        self.system = system
        self.before: dict[str, int] = system.meanwhile()

    def figures(self, prefix: str, writes: int, times: Iterable[int]) -> tuple[dict[str, float], str]:
        """(figures, the histogram packed) of so many writes, in calls that took so many ns each."""
        after = self.system.meanwhile()
        histogram = histograms.of(times)
        figures = histograms.percentiles(histogram, prefix)
        if after:
            figures["checkpoints"] = after["checkpoints"] - self.before["checkpoints"]
            figures["journal_bytes"] = (after["journal_bytes"] - self.before["journal_bytes"]) / max(writes, 1)
        return figures, histograms.packed(histogram)
