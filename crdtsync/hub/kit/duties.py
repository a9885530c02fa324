"""What the current task does for a system.  A database's connections are shared out by it."""

from __future__ import annotations

from contextvars import ContextVar
from enum import Enum, auto


class Duty(Enum):
    WATCH = auto()  # the short questions of the stream, and of the tasks for whose answers a delivery may wait
    DELIVERY = auto()
    BACKGROUND = auto()  # scans, verification, changes of the schema, and commands


current_duty: ContextVar[Duty] = ContextVar("current_duty", default=Duty.BACKGROUND)
