"""Version vectors as {actor: seq} dicts. An absent actor counts as 0. Arguments are never modified."""

from __future__ import annotations


def vector_join(x: dict[int, int], y: dict[int, int]) -> dict[int, int]:
    """Return the pointwise maximum as a new dict: the actors of `x` in order, then those that `y` adds."""
    joined = dict(x)
    for actor, seq in y.items():
        if seq > joined.get(actor, 0):
            joined[actor] = seq
    return joined


def vector_covers(x: dict[int, int], y: dict[int, int]) -> bool:
    """Return whether `x` includes every event of `y`."""
    if x is y:
        return True
    for actor, seq in y.items():  # noqa: SIM110 - twice as fast as all(), on a hot path
        if x.get(actor, 0) < seq:
            return False
    return True


def vector_missing(x: dict[int, int], y: dict[int, int]) -> dict[int, int]:
    """Return the entries of `y` that are ahead of `x`, in order."""
    return {} if x is y else {actor: seq for actor, seq in y.items() if x.get(actor, 0) < seq}
