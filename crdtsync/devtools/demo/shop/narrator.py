"""Prints what happens in the demo, and how far the present step has got."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress

LOG_SECONDS = 30  # between two lines of progress, where the output is no terminal

Advance = Callable[[str, int, int], None]  # what is counted, how many are done, and of how many


class Narrator:
    def __init__(self, console: Console) -> None:
        self._console = console
        self._began = self._said = time.monotonic()

    def say(self, text: str) -> None:
        self._said = time.monotonic()
        self._console.print(f"{self._said - self._began:4.0f} s  {text}")

    @contextmanager
    def step(self, name: str) -> Iterator[Advance]:
        """A terminal shows a bar during the block.  A log gets a line whenever nothing has been said for a while."""
        is_terminal = self._console.is_terminal
        columns = ("        {task.description}", BarColumn(), MofNCompleteColumn())
        bar = Progress(*columns, console=self._console, refresh_per_second=4, transient=True)
        task = bar.add_task(name, total=None)

        def advance(what: str, done: int, total: int) -> None:
            if is_terminal:
                bar.update(task, description=f"{name}: {what}", completed=done, total=total)
            elif time.monotonic() >= self._said + LOG_SECONDS:
                self.say(f"  {name}: {done:,} of {total:,} {what}")

        if is_terminal:
            with bar:
                yield advance
        else:
            yield advance
