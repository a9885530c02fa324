"""The demo's progress display: a bar per airport on a terminal, and plain lines otherwise.

Progress goes to standard error, because standard output is for the report.
"""

from __future__ import annotations

import sys
import time
from collections import deque
from types import TracebackType
from typing import NamedTuple, Protocol

from rich.console import Console
from rich.progress import BarColumn, Progress, TaskID, TextColumn, TimeElapsedColumn

PLAIN_INTERVAL = 5.0  # seconds between plain progress lines
RATE_WINDOW = 3.0  # seconds over which rows/s is measured


class AirportProgress(NamedTuple):
    """One airport's current progress."""

    airport: str
    position: int  # flights replayed
    total: int  # flights to replay
    behind: int  # events that others have and this replica lacks
    note: str  # why the replay is stalled, or ""


class Screen(Protocol):
    def __enter__(self) -> Screen: ...
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...
    def show(self, airports: list[AirportProgress]) -> None: ...
    def log(self, text: str) -> None: ...
    def close(self) -> None: ...


def make_screen() -> Screen:
    """Return progress bars on a terminal, and plain lines otherwise."""
    return BarScreen() if sys.stderr.isatty() else PlainScreen()


class Rates:
    """Each airport's rows per second over the last RATE_WINDOW seconds."""

    def __init__(self) -> None:
        self.points: dict[str, deque[tuple[float, int]]] = {}

    def rate(self, each: AirportProgress) -> float:
        now = time.monotonic()
        points = self.points.setdefault(each.airport, deque())
        points.append((now, each.position))
        while now - points[0][0] > RATE_WINDOW and len(points) > 2:
            points.popleft()
        elapsed = now - points[0][0]
        return (each.position - points[0][1]) / elapsed if elapsed else 0.0


class PlainScreen:
    """Prints a progress line every few seconds, and one line per event."""

    def __init__(self) -> None:
        self.rates = Rates()
        self.began = time.monotonic()
        self.next = self.began + PLAIN_INTERVAL

    def __enter__(self) -> PlainScreen:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def show(self, airports: list[AirportProgress]) -> None:
        parts = [
            f"{each.airport} {each.position:,}/{each.total:,} {self.rates.rate(each):,.0f}/s "
            f"{each.note or f'behind {each.behind:,}'}"
            for each in airports
        ]
        if time.monotonic() >= self.next:
            self.next += PLAIN_INTERVAL
            self.log("; ".join(parts))

    def log(self, text: str) -> None:
        print(f"{time.monotonic() - self.began:7.1f} s  {text}", file=sys.stderr, flush=True)

    def close(self) -> None:
        """Do nothing: there is no terminal state to restore."""


class BarScreen:
    """Progress bars at the bottom, with event messages scrolling above them."""

    def __init__(self) -> None:
        self.rates = Rates()
        self.bars: dict[str, TaskID] = {}
        self.progress = Progress(
            TextColumn("[bold]{task.description}"),
            BarColumn(bar_width=None),
            TextColumn("{task.completed:>9,.0f}/{task.total:,.0f}"),
            TextColumn("{task.fields[rate]:>7,.0f} rows/s"),
            TextColumn("{task.fields[state]:<22}"),
            TimeElapsedColumn(),
            console=Console(stderr=True),
            refresh_per_second=8,
        )

    def __enter__(self) -> BarScreen:
        self.progress.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def show(self, airports: list[AirportProgress]) -> None:
        for each in airports:
            if each.airport not in self.bars:
                self.bars[each.airport] = self.progress.add_task(each.airport, total=each.total, rate=0.0, state="")
            state = f"[yellow]{each.note}[/]" if each.note else f"behind {each.behind:,} events"
            self.progress.update(
                self.bars[each.airport], completed=each.position, rate=self.rates.rate(each), state=state
            )

    def log(self, text: str) -> None:
        self.progress.console.print(text, highlight=False, markup=False)

    def close(self) -> None:
        self.progress.stop()
