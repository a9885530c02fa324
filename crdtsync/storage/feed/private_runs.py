"""Lets a store without a cluster recognise the tokens of a history that a rollback has lost.

Such a store writes as actor 0 in every run, so an old copy of its directory gives other writes the same dots. Its
tokens therefore name a run that had those writes, by its incarnation number, in place of that actor. The side file
`runs` says how far each run got. An entry beyond that counts as an unknown actor's, so the token is ahead.
"""

from __future__ import annotations

from crdtsync.clocks.vector import Clock
from crdtsync.storage.actors import PRIVATE
from crdtsync.storage.core import Core
from crdtsync.storage.util.sidefile import SideFile

RUNS_KEPT = 256  # the tokens of earlier runs are trusted

Ends = dict[str, int]  # bucket -> its last event, if that has changed since the previous run in the file


class PrivateRuns:
    """Construct this after recovery, and before the first write."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._file = SideFile(core.disk, "runs", dict[int, Ends | None], core.counters)
        self._runs = self._file.read()  # oldest first; None for a run that has not ended
        last = next(reversed(self._runs), 0)
        if last and self._runs[last] is None:
            before, now = self._ends(last), {name: held.clock.get(PRIVATE, 0) for name, held in core.named.items()}
            self._runs[last] = {name: seq for name, seq in now.items() if seq != before.get(name, 0)}
            self._file.write(self._runs)
        self._ended = self._ends(last)

    def named(self, bucket: str, clock: Clock) -> Clock:
        """Return the vector for a token. The first run that had its last event stands for actor 0."""
        if PRIVATE not in clock:
            return clock
        seq, run = clock[PRIVATE], self._core.start
        if seq <= self._ended.get(bucket, 0):
            run = next(each for each, ends in self._runs.items() if ends and ends.get(bucket, 0) >= seq)
        elif run not in self._runs and not self._begin(run):
            return clock
        return {run if actor == PRIVATE else actor: last for actor, last in clock.items()}

    def resolved(self, bucket: str, clock: Clock) -> Clock:
        """Return a token's vector with actor 0 in place of the runs whose events the store still has."""
        if not self._runs:
            return clock
        resolved: Clock = {}
        for run, seq in clock.items():
            actor = PRIVATE if self._has(run, bucket, seq) else run
            resolved[actor] = max(seq, resolved.get(actor, 0))
        return resolved

    def _has(self, run: int, bucket: str, seq: int) -> bool:
        runs = self._runs
        if run not in runs:
            return len(runs) == RUNS_KEPT and 0 < run < next(iter(runs))
        return runs[run] is None or seq <= self._ends(run).get(bucket, 0)

    def _ends(self, run: int) -> Ends:
        return {name: seq for each, ends in self._runs.items() if each <= run for name, seq in (ends or {}).items()}

    def _begin(self, start: int) -> bool:
        """Put this run in the file. Return False if the disk refuses."""
        with self._core.lock:
            runs = self._runs | {start: None}  # replaced, because readers take no lock
            if len(runs) > RUNS_KEPT:
                del runs[next(iter(runs))]
                oldest = next(iter(runs))
                runs[oldest] = self._ends(oldest)
            if is_written := self._file.write(runs):
                self._runs = runs
            return is_written
