"""Exceptions out of nowhere, as the handler of a signal raises them: at every point where Python calls handlers."""

from __future__ import annotations

import errno
import gc
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from inspect import CO_GENERATOR
from pathlib import Path
from types import FrameType

from crdtsync import storage

OURS = str(Path(storage.__file__).parent)


class Interrupted(BaseException):
    """As KeyboardInterrupt, which pytest takes for one of its own."""


class TimeIsUp(TimeoutError, Interrupted):
    """As time limits by `signal.alarm` raise it: an OSError, and none of the disk's."""


class PipeClosed(BrokenPipeError, Interrupted):
    """As a handler raises it that prints to a pipe which nobody reads any more: with a number, as the disk's errors."""


class Stopped(Exception, Interrupted):
    """As other handlers raise it."""


def strike() -> None:
    """As the handler of ^C does."""
    raise Interrupted


@contextmanager
def a_signal_that_raises(raises: Callable[[], object] = strike) -> Iterator[Callable[[], None]]:
    """What sends it to this thread."""

    def interrupt(number: int, frame: FrameType | None) -> None:
        raises()

    before, here = signal.signal(signal.SIGUSR1, interrupt), threading.get_ident()
    try:
        yield lambda: signal.pthread_kill(here, signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, before)


def run_out_of_time() -> None:
    """As a time limit does."""
    raise TimeIsUp


def print_in_vain() -> None:
    """As a handler that tells how far the program has come."""
    raise PipeClosed(errno.EPIPE, "Broken pipe")


def stop() -> None:
    """As the handler of a program may."""
    raise Stopped


def interrupted(
    point: int,
    run: Callable[[], object],
    returns: bool = True,
    within: str = OURS,
    handler: Callable[[], object] = strike,
) -> bool:
    """Run something that is interrupted at the n-th point where the interpreter looks for signals in the storage code.

    That is where a function has begun or a call has returned.  False: it has fewer such points.  `returns`: false for
    what ends in an error, as nobody looks while that one passes through.  `within`: the folder of other code.
    `handler`: of the signal; when it returns, what it has interrupted goes on.
    """
    left = point

    def look(frame: FrameType, event: str, called: object) -> None:
        nonlocal left
        file, generator = frame.f_code.co_filename, frame.f_code.co_flags & CO_GENERATOR  # whose end may swallow it
        if event == "c_call" or (event != "call" and not returns):
            return
        if generator:
            return
        if event == "c_return" and getattr(called, "__name__", "") == "__enter__":
            return  # a `with` that has taken its lock gives it back: but for Python 3.14, see docs/trust.md
        if file.startswith(within):
            left -= 1
            if left == 0:
                sys.setprofile(None)
                handler()

    gc.disable()  # what a collection calls, such as the timer of hypothesis, would swallow the interrupt
    sys.setprofile(look)
    try:
        run()
    except Interrupted:
        pass
    finally:
        sys.setprofile(None)
        gc.enable()
    return left <= 0
