"""Version vectors, as {actor: seq}. An absent actor counts as 0."""

from __future__ import annotations

from crdtsync.kernels import vector_covers as covers
from crdtsync.kernels import vector_join as join
from crdtsync.kernels import vector_missing as missing

__all__ = ["Clock", "capped", "covers", "events_missing", "join", "merged", "missing"]

Clock = dict[int, int]


def merged(x: Clock, y: Clock) -> Clock:
    """Return the join of two immutable version vectors, reusing one of them if it covers the other.

    Peers' vectors are stored this way, so a hundred members mostly share a few dicts and equal vectors are identical.
    """
    if covers(x, y):
        return x
    return y if covers(y, x) else join(x, y)


def capped(x: Clock, y: Clock) -> Clock:
    """Return `x` with no entry above that of `y`. Actors that `y` does not list keep theirs."""
    return x if covers(y, x) else {actor: min(seq, y.get(actor, seq)) for actor, seq in x.items()}


def events_missing(x: Clock, y: Clock) -> int:
    """Return the number of events that `y` has and `x` lacks."""
    count = 0
    for actor, seq in missing(x, y).items():
        count += seq - x.get(actor, 0)
    return count
