"""What undos want put back, and what has come of it.  Both are in the log bucket, and expire with the change log.

The client that plans an undo writes its jobs.  The node that runs a job's system removes it, and adds to the outcome in
the same batch.  The structs are stored as lists of their fields, so only append.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.stages.kept.pages import Name
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import undo_log
from crdtsync.hub.store.logs.undo_log import Skipped
from crdtsync.hub.store.state import State

JOBS = "put-back/"  # + digest of system/undo/`Name`: the keys
OUTCOMES = "put-back-done/"  # + undo/digest of system: an `Outcome`
SKIPPED_LISTED = 100


class Job(NamedTuple):
    """Puts some rows of one page back."""

    system: str  # as `system_id` gives it
    undo: str
    page: Name

    @property
    def key(self) -> str:
        return f"{JOBS}{self.system}/{self.undo}/{self.page}"


class Outcome(Struct, array_like=True):
    time: float = 0
    rows: int = 0  # that are back
    cascaded: int = 0  # further rows, of their cascades
    skipped: int = 0
    listed: list[Skipped] = []  # the first few of those

    def skip(self, skipped: Skipped) -> None:
        self.add(Outcome(skipped=1, listed=[skipped]))

    def add(self, other: Outcome) -> None:
        self.rows, self.cascaded = self.rows + other.rows, self.cascaded + other.cascaded
        self.skipped += other.skipped
        self.listed += other.listed[: SKIPPED_LISTED - len(self.listed)]


_decode_outcome = codec.decoder(Outcome)


def system_id(system: str) -> str:
    return state.digest(system)[:8]


def add(store: State, job: Job, keys: list[str]) -> None:
    store.logs.put(job.key, keys)


def waiting(store: State, system: str = "") -> Iterator[Job]:
    """Yield the waiting jobs of one system, or of all."""
    for key in store.logs.bucket.keys(JOBS + (system and system_id(system))):
        digest, undo, page = key.removeprefix(JOBS).split("/")
        yield Job(digest, undo, Name.parse(page))


def keys_of(store: State, job: Job) -> set[str]:
    return set(store.logs.get(job.key, ()))


def finish(store: State, job: Job, outcome: Outcome) -> None:
    key = f"{OUTCOMES}{job.undo}/{job.system}"
    total = _sum(store.logs.packed("", [key]))
    total.add(outcome)
    total.time = store.clock.time()
    with store.logs.bucket.batch():
        store.logs.put(key, total)
        store.logs.delete(job.key)


def outcome(store: State, undo: str) -> Outcome:
    """So far, in all systems."""
    return _sum(item.value for item in store.logs.bucket.items(f"{OUTCOMES}{undo}/"))


def _sum(rows: Iterable[bytes | None]) -> Outcome:
    total = Outcome()
    for row in filter(None, rows):
        total.add(_decode_outcome(row))
    return total


def expire(store: State, cutoff: float) -> None:
    """A job stays as long as its undo, if no hub runs its system any more."""
    store.logs.delete_all([OUTCOMES + key for key, row in store.logs.items(OUTCOMES) if row[0] < cutoff])
    for job in list(waiting(store)):
        if job.page.time < cutoff and undo_log.request(store, job.undo) is None:
            store.logs.delete(job.key)
