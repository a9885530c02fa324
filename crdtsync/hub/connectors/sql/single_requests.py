"""What the SQL servers share for `CanTransact.write_at_once`.

A single request cannot look before it writes.  So it takes each write at its word: a new row is absent, and any other
row is present.  It also takes each table to be as it was last described.  The request itself checks all that, and fails
before its commit if anything is otherwise.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Generic, NamedTuple, TypeVar

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sql.refusals import misfits
from crdtsync.hub.kit.single_requests import Call
from crdtsync.hub.spec import COPIES

log = logging.getLogger("crdtsync.hub")

T = TypeVar("T")

BYTES_MAX = 8 << 20  # of a request.  The server parses it in memory


class NeedsSteps(Exception):
    """A delivery cannot be one request.  Nothing of it has been sent."""


# What can be raised while a request is put together.  The steps then show which flow or row is at fault.
UNWRITABLE = (NeedsSteps, Unavailable, ValueError, TypeError, LookupError, ArithmeticError)


def require_sendable(text: str, bytes_max: int = BYTES_MAX) -> None:
    """Raise NeedsSteps if a request is too large, or is not valid Unicode."""
    with suppress(UnicodeError):
        if len(text.encode()) <= min(bytes_max, BYTES_MAX):
            return
    raise NeedsSteps


def log_refusal(system: str, code: object) -> None:
    """The server's message is left out, since it may quote a row."""
    log.debug("%s: a request has failed with the error %s, so its rows are written step by step", system, code)


class Changes(NamedTuple):
    """Holds the indexes of a call's writes, by what they do to their rows."""

    deleted: list[int]
    updated: list[int]
    inserted: list[int]


def changes_of(call: Call, columns: Collection[str]) -> Changes:
    """`columns` are those of the table.  Raises NeedsSteps."""
    flow, found = call.flow, Changes([], [], [])
    for index, write in enumerate(call.writes):
        is_new = (write.is_new or write.only_new) and not write.deleted
        if write.previous is not None or (is_new and (write.only_existing or not flow.creates)):
            raise NeedsSteps
        if flow.is_keyless and not (is_new and write.data.get(COPIES, 1) == 1):  # its copies have to be counted
            raise NeedsSteps
        (found.deleted if write.deleted else found.inserted if is_new else found.updated).append(index)
    if flow.options.mode == "history" or misfits(flow, call.writes, columns):
        raise NeedsSteps
    return found


class KnownTables(Generic[T]):
    """Remembers descriptions of tables.  Each has a *stamp*, a text that the server derives from the definition."""

    def __init__(
        self, read_stamps: Callable[[list[str]], Sequence[str]], describe: Callable[[list[str]], Sequence[T]]
    ) -> None:
        self._read_stamps, self._describe = read_stamps, describe
        self.tables: dict[str, T] = {}  # by resource
        self.stamps: dict[str, str] = {}

    def learn(self, resources: Sequence[str]) -> None:
        """The stamps are read first, so that a migration in between fails the request."""
        if unknown := [resource for resource in resources if resource not in self.tables]:
            self.stamps.update(zip(unknown, self._read_stamps(unknown), strict=True))
            self.tables.update(zip(unknown, self._describe(unknown), strict=True))

    def forget(self, resources: Sequence[str]) -> None:
        for resource in resources:
            self.tables.pop(resource, None)
