"""Waiting in a command or a connector, which may block.  A job of the hub yields its waits instead."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextvars import ContextVar

from crdtsync.hub.kit.errors import Unavailable
from crdtsync.support.clock import SYSTEM_CLOCK, Clock

STOP_LOOK_SECONDS = 0.25

# Whether the current task is to end, because the hub stops or the node has lost its role.
is_stopping: ContextVar[Callable[[], bool]] = ContextVar("is_stopping", default=lambda: False)
# Whether the stream of the current task has reason to ask its server where the log ends.  If so, it must ask now.
takes_look: ContextVar[Callable[[], bool]] = ContextVar("takes_look", default=lambda: True)
# By this factor, that stream shortens its waits for events and its pauses between looks, while urgent work awaits it.
haste: ContextVar[Callable[[], float]] = ContextVar("haste", default=lambda: 1)


def pause(seconds: float, clock: Clock = SYSTEM_CLOCK) -> None:
    """Sleep without holding up a stop or a failover.  Raises Unavailable if the task is to end, even for 0 seconds."""
    while not is_stopping.get()():
        if seconds <= 0:
            return
        clock.sleep(min(seconds, STOP_LOOK_SECONDS))
        seconds -= STOP_LOOK_SECONDS
    raise Unavailable("The task is stopping.")


def looks(seconds: float, longest_pause: float = 0.25, clock: Clock = SYSTEM_CLOCK) -> Iterator[None]:
    """For a loop that waits for something: yields at once, and then after growing pauses until the time is over."""
    deadline, pause = clock.monotonic() + seconds, 0.0005
    yield
    while clock.monotonic() < deadline:
        clock.sleep(pause := min(2 * pause, longest_pause))
        yield
