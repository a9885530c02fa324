"""The exceptions that a connector raises for the hub."""

from __future__ import annotations


class Unavailable(Exception):
    """The system cannot be used now: it is down, throttles, refuses the credentials, or lacks a table.

    The hub backs off, for at least `retry_after` seconds, and tries again for as long as it takes.  Operators see the
    message, so it says what failed and what to do.
    """

    def __init__(self, message: str, *, retry_after: float = 0) -> None:
        super().__init__(message)
        self.retry_after = retry_after


class TransactionRefused(Exception):
    """A row has failed all of a `CanTransact.transaction`, as with a deferred constraint.  Nothing has taken effect.

    The hub tries once more, and then in ever smaller transactions.  `reason` and `curable` are those of a `Result`.
    """

    def __init__(self, reason: str, *, curable: bool = False) -> None:
        super().__init__(reason)
        self.reason, self.curable = reason, curable


class BrokenReference(Exception):
    """A foreign key does not hold at the end of `CanTransact.deferring`.  The writes within that are undone."""
