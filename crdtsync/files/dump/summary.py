"""What became of the rows of an import."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from crdtsync.files.table import PartialRow

WARNINGS_SHOWN = 5


class Summary:
    """Counts the rows of one run.  It keeps the first row for each reason, and the first few warnings of a kind."""

    def __init__(self) -> None:
        self.written = 0
        self.partial: list[PartialRow] = []
        self._skipped: dict[str, list[int]] = {}
        self._warnings: list[str] = []
        self._warned: Counter[str] = Counter()

    def skip(self, reason: str, number: int) -> None:
        self._skipped.setdefault(reason, [0, number])[0] += 1

    def warn(self, kind: str, sentence: str) -> None:
        self._warned[kind] += 1
        if self._warned[kind] <= WARNINGS_SHOWN:
            self._warnings.append(f"Warning: {sentence}")

    def lines(self, unit: str, verb: str) -> Iterator[str]:
        """The report.  `unit` is "line" or "row", and `verb` says what was done to the good rows."""
        skipped = sum(count for count, _ in self._skipped.values())
        read = self.written + skipped
        yield f"{read:,} row{'' if read == 1 else 's'} read, {self.written:,} {verb}, {skipped:,} skipped."
        for reason, (count, first) in self._skipped.items():
            yield f"  Skipped, {reason}: {count:,}, the first on {unit} {first:,}."
        yield from self._warnings
        if hidden := self._warned.total() - len(self._warnings):
            yield f"Warnings not shown: {hidden:,}."
