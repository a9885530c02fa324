"""Counts what a pass finds."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from crdtsync.hub.operations.comparison import Mismatch
from crdtsync.hub.operations.sides import Difference

HAS_LETTER = "It has a dead letter."
UNMERGED = "has an edit in {system} that the hub has not merged. See the log of the node that merges."
DESCRIPTIONS = {
    "missing": "is missing.",
    "extra": "should not be there, or is unknown to the hub.",
    "differing": "differs in `{0.field}`.",
    "invalid": "is invalid: {0.found}",
}


@dataclass
class Tally:
    """`verifications.Report` explains the counts."""

    entity: str
    redact: Callable[[str], str]
    records: int = 0
    different: int = 0
    drift: int = 0
    foreign: int = 0
    repaired: int = 0
    example: str = ""
    refused: int = 0
    other_example: str = ""
    reload_pause: float = 0
    orphans: Sequence[str] = ()
    is_incomplete: bool = False  # edits wait for the node that merges, so the next pass must not be put off

    def add_drift(self, number: int, example: str) -> None:
        self.different += number
        self.drift += number
        self.example = self.example or self.redact(example)[:500]
        if example.endswith(HAS_LETTER):
            self.refused += number
        else:
            self.other_example = self.other_example or self.redact(example)[:500]

    def add_drifted(self, mismatch: Mismatch, obstacle: str) -> None:
        """`obstacle` is why it cannot be repaired, if that is known."""
        name = self._name(mismatch.key, is_erased=mismatch.merged.erased)
        what = [DESCRIPTIONS[each.kind].format(each) for each in mismatch.differences[:1]]
        self.add_drift(1, " ".join([name, *what, obstacle]).strip())

    def add_unmerged(self, key: str, system: str, *, is_erased: bool) -> None:
        self.add_drift(1, f"{self._name(key, is_erased=is_erased)} {UNMERGED.format(system=system)}")

    def _name(self, key: str, *, is_erased: bool) -> str:
        return "a record that was forgotten" if is_erased else f"{self.entity}:{key}"

    def add_incurable(self, key: str, difference: Difference) -> None:
        what = DESCRIPTIONS[difference.kind].format(difference)
        self.add_drift(1, f"{self.entity}:{key} {what} {difference.obstacle}")

    def add_repaired(self, number: int) -> None:
        """Differences that are known to be gone."""
        self.different += number
        self.repaired += number
