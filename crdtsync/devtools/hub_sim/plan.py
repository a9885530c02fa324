"""The plan of a run: plain data, which can be saved, edited and shrunk."""

from __future__ import annotations

from typing import Any

import msgspec

WRITES_MIN = 100  # of the applications, in a drawn plan
FAULTS_MIN = 3


class Action(msgspec.Struct, frozen=True, omit_defaults=True):
    """A write of an application, a request of an operator, or a fault.

    Shrinking removes any of them.  So an action must make sense in every state, if only by doing nothing, and a fault
    that lasts has its duration among its arguments.
    """

    at: float  # seconds after the hubs have started
    kind: str
    arguments: dict[str, Any] = {}  # values of JSON
    is_fault: bool = False


class Plan(msgspec.Struct, frozen=True):
    """The same plan in the same order always gives the same run."""

    seed: int  # from which it was drawn
    scenario: str
    nodes: int
    hub_file: str
    setup: dict[str, Any]  # for the scenario: values of JSON, such as the number of rows at the start
    actions: list[Action]  # in the order of their times
    order: int = 0  # with `seed`, it decides the order of steps, and whatever else the actions leave open

    @property
    def world_seed(self) -> int:
        return self.seed + (self.order << 64)
