"""Waits until the systems have what they should have, or have stopped getting closer to it."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from crdtsync.devtools.demo.shop.narrator import Advance

REST_FACTOR = 20  # times the CPU time of a look, since looking must not take the processor from the hub
REST_SECONDS_MIN, REST_SECONDS_MAX = 0.2, 20


class Standing(NamedTuple):
    """How far one system is from what it should have."""

    what: str  # such as "products in till-1"
    total: int
    wrong: int
    gap: int = 0  # a finer measure, which shrinks while `wrong` may not


Check = Callable[[], Standing]


def wait_for(
    checks: Sequence[Check], advance: Advance, meanwhile: Callable[[], None], *, hold: float, patience: float
) -> bool:
    """Whether all checks came to pass, and went on passing for `hold` seconds.

    A look ends at the first check that fails, so list the cheap ones first.  The wait ends once no check has got closer
    for `patience` seconds.  The last look takes all checks, since a slow hub may be busy with another system.
    """
    closest = [math.inf] * len(checks)
    improved = differed = time.monotonic()
    while True:
        meanwhile()
        began, used, passes = time.monotonic(), time.thread_time(), True
        for index, check in enumerate(checks):
            standing = check()
            if standing.wrong + standing.gap < closest[index]:
                closest[index], improved = standing.wrong + standing.gap, time.monotonic()
            if standing.wrong and passes:
                advance(standing.what, max(standing.total - standing.wrong, 0), standing.total)
                differed, passes = time.monotonic(), False
            if not passes and began - improved <= patience:
                break
        if passes and began - differed >= hold:
            return True
        if not passes and began - improved > patience:
            return False
        rest = REST_FACTOR * (time.thread_time() - used)
        time.sleep(min(max(rest, REST_SECONDS_MIN), REST_SECONDS_MAX))
