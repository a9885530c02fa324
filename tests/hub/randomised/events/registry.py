"""The table of events, from which plans are made."""

from collections.abc import Callable
from typing import NamedTuple


class Event(NamedTuple):
    run: Callable
    weight: float
    when: Callable
    aftermath: int


EVENTS = {}


def event(*, weight=0, when=lambda setup: True, aftermath=1):
    """Register a function of a trial and dice under its name.

    `weight` is how often a plan chooses it to disturb the hub; with 0, only `plan.py` itself places it.  `when` says
    which setups can have it.  `aftermath` is for how many seconds the writes go on after it, which should cover the
    hub's reaction.
    """

    def register(function):
        EVENTS[function.__name__] = Event(function, weight, when, aftermath)
        return function

    return register
