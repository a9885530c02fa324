"""Opens the store left by a power cut, and compares it with what had been acknowledged at that moment."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import crdtsync
from tests.system.integration.workload import Model

from .images import Machine
from .recording import COUNT_KEY, NOTE, NOTES, SETTINGS, STORE, WRITE, Step


class Promise(NamedTuple):
    """The writes that had been acknowledged when the power was cut."""

    returned: int  # acknowledged writes; one more may have been in flight
    durable: int  # writes acknowledged as durable


class Moment(NamedTuple):
    """A power cut: the step that it follows, and the writes acknowledged by then."""

    after: int
    promise: Promise


def moments(steps: list[Step], count: int, rng: random.Random) -> list[Moment]:
    """Choose `count` power cuts at random steps of a recording, in order."""
    chosen = sorted(rng.choices(range(1, len(steps) + 1), k=count))
    promise, found, at = Promise(0, 0), [], 0
    for number, step in enumerate(steps, 1):
        if step.path == NOTES and step.kind == WRITE:
            promise = Promise(*NOTE.unpack(step.data))
        while at < len(chosen) and chosen[at] == number:
            found.append(Moment(number, promise))
            at += 1
    return found


def cuts(steps: list[Step], moments: list[Moment], scratch: Path, seed: int) -> Iterator[tuple[Path, Promise]]:
    """Yield, for each cut, a store directory that it could leave and the writes acknowledged by then."""
    machine, done = Machine(), 0
    for number, (after, promise) in enumerate(moments):
        for step in steps[done:after]:
            machine.follow(step)
        done = after
        target = scratch / f"cut-{number}"
        target.mkdir()
        machine.cut(random.Random(f"{seed}:{number}"), target)
        yield target / STORE, promise


class Checker:
    """Compares recovered stores with the workload. It reuses its model between cuts, which come in order."""

    def __init__(self) -> None:
        self._model = Model()
        self.outcomes: Counter[str] = Counter()

    def check(self, store: Path, promise: Promise) -> list[str]:
        """Return the store's violations, or [] if there are none. Errors from opening the store propagate."""
        with crdtsync.open(store, **SETTINGS) as node:
            applied = node.lwwregister(COUNT_KEY).value or 0
            if not promise.durable <= applied <= promise.returned + 1:
                return [f"{applied} writes survived, of {promise.returned} acknowledged and {promise.durable} durable"]
            self.outcomes[
                "unsynced writes lost" if applied < promise.returned else "all acknowledged writes survived"
            ] += 1
            if applied < self._model.applied:  # the previous cut preserved more writes
                self._model = Model()
            self._model.advance_to(applied)
            return self._model.differences(node)
