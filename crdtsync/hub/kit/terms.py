"""A term is the time for which one node holds one role.

Each term of a role has a higher token than those before it, by which a database tells a successor from a node that was
frozen and has woken up.  A term ends by itself unless it is extended in time, and an ended one never resumes.
"""

from __future__ import annotations

import math
from contextvars import ContextVar

from crdtsync.hub.kit.errors import Unavailable
from crdtsync.support.clock import SYSTEM_CLOCK, Clock


class TermOver(Unavailable):
    """This node has lost a role, so what it was doing is left to its successor."""


class Term:
    def __init__(
        self,
        name: str,
        token: int,
        *,
        is_leased: bool = False,
        is_lone: bool = False,
        until: float = math.inf,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        """`name` is the same for all terms of one role of one hub.  `until` is a time of `clock.monotonic`.

        `is_lone`: the hub knew of no other when the term began.  It has taken over from none, so it ends no session.
        """
        self.name, self.token, self.is_leased, self.is_lone, self.until = name, token, is_leased, is_lone, until
        self.fenced_systems: set[str] = set()  # for connectors that end the sessions of earlier terms only once
        self._clock, self._has_ended = clock, False
        self._epoch = clock.time() - clock.monotonic()  # the time of day at which the monotonic clock was 0

    @property
    def is_over(self) -> bool:
        """The monotonic clock stands still while the machine is suspended, so the time of day counts too."""
        if self.until < math.inf and max(self._clock.monotonic(), self._clock.time() - self._epoch) >= self.until:
            self._has_ended = True
        return self._has_ended

    def extend(self, until: float) -> None:
        if not self.is_over:
            self.until, self._epoch = until, self._clock.time() - self._clock.monotonic()

    def end(self) -> None:
        self._has_ended = True

    def require(self) -> None:
        """Raises TermOver.  Call it just before a commit."""
        if self.is_over:
            raise TermOver(f"This node no longer holds the role {self.name}.")


current_term: ContextVar[Term | None] = ContextVar("current_term", default=None)  # of a role's task


def require_current_term() -> None:
    """A node that wakes from a freeze must not store what it had read before, over the work of its successor."""
    if (term := current_term.get()) is not None:
        term.require()


def token_after(*earlier: int, clock: Clock = SYSTEM_CLOCK) -> int:
    """A token above these.  The clock, in microseconds, keeps the order if all record of earlier tokens is lost."""
    return max(int(clock.time() * 1e6), max(earlier, default=0) + 1)
