"""Hybrid logical clock for register timestamps (stamps): 48 bits of milliseconds and 16 bits of counter.

This follows Kulkarni et al., "Logical Physical Clocks", with one difference: the clock keeps no high-water mark. The
caller passes in the stamp that the new one must exceed. A stamp from a wall clock that runs hours ahead, on this node
or another, therefore affects only the registers that it was written to.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from crdtsync.errors import ClockExhausted
from crdtsync.kernels import wall_ms

SKEW_ALARM = 60  # seconds of difference from a peer's clock above which `status` shows an alarm
COUNTER_BITS = 16
# A remote stamp may be years ahead, because any node that has seen it can still write a later one. A stamp that leaves
# no room for later writes is invalid: nodes neither issue nor accept one above STAMP_LAST (the year 10889; the kernels
# hold 64 bits). All later stamps of a bucket exceed its stamp floor, so the floor must leave room for 2^40 writes to
# each register.
STAMP_ROOM = 2**40
STAMP_LAST = 2**64 - STAMP_ROOM
STAMP_FLOOR_LAST = STAMP_LAST - STAMP_ROOM
# The counter of a lifted stamp has this bit, and the age of the write in the other 15, as a float of milliseconds.
LIFTED = 0x8000
AGE_BITS, AGE_MAX = 10, 0x7FFF  # the mantissa, and the greatest encoded age: about 70 years
NOTICEABLE_MS = 60_000  # a smaller jump of the wall clock looks like a pause between two readings


def stamp_of_ms(ms: int) -> int:
    """Return the smallest stamp of a millisecond since the Unix epoch. Negative times count as 0."""
    return max(ms, 0) << COUNTER_BITS


def ms_of_stamp(stamp: int) -> int:
    """Return the physical part of a stamp, in milliseconds since the Unix epoch."""
    return stamp >> COUNTER_BITS


def lifted(stamp: int, floor: int) -> int:
    """Return a stamp just above `floor` for a write that was made at `stamp`. `written_ms` gives its time back."""
    ms = ms_of_stamp(floor) + 1
    age = ms - written_ms(stamp)
    exponent = max(age.bit_length() - AGE_BITS, 0)
    encoded = min((exponent << AGE_BITS) + (age >> exponent), AGE_MAX)
    return stamp_of_ms(ms) | LIFTED | AGE_MAX - encoded  # of two writes above one floor, the later one wins


def written_ms(stamp: int) -> int:
    """Return when a write was made, in milliseconds since the Unix epoch; if it was lifted, to 0.2% of its age."""
    if not stamp & LIFTED:
        return stamp >> COUNTER_BITS
    exponent, mantissa = divmod(AGE_MAX - (stamp & AGE_MAX), 1 << AGE_BITS)
    return max(ms_of_stamp(stamp) - (mantissa << exponent), 0)


class HybridClock:
    """A source of stamps, based on the local wall clock and a correction for its error."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        """`now_ms` returns milliseconds since the Unix epoch."""
        self._wall_ms = now_ms
        self._now_ms = now_ms  # the compiled kernels call this, unless it is the system's clock
        self.offset_ms = self._last_wall_ms = 0

    def correct(self, offset_ms: int, wall_ms: int) -> None:
        """Add an offset to all later times. It was right when the wall clock showed `wall_ms`."""
        self._last_wall_ms, self.offset_ms = wall_ms, offset_ms
        self._now_ms = self._corrected_ms if offset_ms else self._wall_ms
        if offset_ms:
            self._corrected_ms()

    def _corrected_ms(self) -> int:
        """Return the time. A wall clock that has moved by about the offset has been set right, and needs none."""
        offset_ms, last_ms, now_ms = self.offset_ms, self._last_wall_ms, self._wall_ms()
        if abs(offset_ms) > NOTICEABLE_MS and 0.5 < (now_ms - last_ms) / offset_ms < 1.5:
            self.correct(0, now_ms)
            return now_ms
        self._last_wall_ms = now_ms
        return now_ms + offset_ms

    def now(self) -> int:
        """Return the stamp of the current local time. Stamps up to this one are in the past."""
        return stamp_of_ms(self._now_ms())

    def now_us(self) -> int:
        """Return microseconds since the Unix epoch. An injected or corrected clock has only milliseconds."""
        return time.time_ns() // 1000 if self._now_ms is wall_ms else self._now_ms() * 1000

    def stamp(self, after: int) -> int:
        """Return a stamp that is at least the local time and greater than `after`.

        `after` is the greater of the stamp being replaced and the stamp floor, or -1 if there is neither. A counter
        overflow carries into the milliseconds. Raises ClockExhausted if `after` is the greatest valid stamp.
        """
        stamp = max(self.now(), after + 1)
        if stamp > STAMP_LAST:
            raise ClockExhausted(f"No stamp is left after {stamp - 1}.")
        return stamp
