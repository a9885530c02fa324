"""Completes recorded version vectors.

A node leaves retired actors out of its tokens, and lists the marker of their retirement instead. The checkers would
take such an actor's events for unseen.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from crdtsync.config import Config
from crdtsync.storage.store import Store

from .clients import Clock, Op, Seen

Retirements = dict[int, Clock]  # marker -> the entries that it stands for


def read_retirements(directory: Path) -> Retirements:
    """Return the retirements of the default bucket in a stopped node's store, which keeps them for ever."""
    with closing(Store.open(directory, Config())) as store, store.lock:
        return dict(store.buckets.retired("default").rows)


def with_complete_clocks(ops: list[Op], retirements: Retirements) -> list[Op]:
    """Return a history whose version vectors also have the entries of retired actors."""
    return [
        op._replace(value=_complete_seen(op.value, retirements)) if isinstance(op.value, Seen) else op for op in ops
    ]


def complete_clock(clock: Clock, retirements: Retirements) -> Clock:
    """Return `clock` with the entries that its markers stand for. These may be markers in turn."""
    complete = dict(clock)
    markers = [actor for actor in clock if actor in retirements]
    while markers:
        for actor, seq in retirements[markers.pop()].items():
            if actor in retirements and actor not in complete:
                markers.append(actor)
            complete[actor] = max(seq, complete.get(actor, 0))
    return complete


def _complete_seen(seen: Seen, retirements: Retirements) -> Seen:
    after = None if seen.after is None else complete_clock(seen.after, retirements)
    return seen._replace(before=complete_clock(seen.before, retirements), after=after)
