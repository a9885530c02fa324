"""The progress display for a terminal: each airport's progress bar, rows per second and replication lag."""

from __future__ import annotations

from types import TracebackType

from rich.console import Console
from rich.progress import BarColumn, Progress, TaskID, TextColumn, TimeElapsedColumn

from crdtsync.devtools.demo.screen import AirportProgress, Rates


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
