"""Checks that a token or feed position means the same however many actors have been retired since it was taken."""

from __future__ import annotations

from typing import NamedTuple

from crdtsync.clocks.vector import covers, missing
from crdtsync.datatypes import notices
from crdtsync.devtools.sim.history import Clock, History, RowEvent, counter_of
from crdtsync.devtools.sim.replica import SimReplica
from crdtsync.devtools.sim.world import Violation
from crdtsync.errors import TokenTooOld
from crdtsync.kernels import LATEST
from crdtsync.rows import values
from crdtsync.rows.keys import SYSTEM, object_prefix
from crdtsync.storage.feed.changes import LogScan

SEEN_MAX = 10_000  # more objects than a run has


class Token(NamedTuple):
    """A bucket's version vector at one node, right after a write there."""

    bucket: str
    clock: Clock  # complete
    issued: Clock  # as the node handed it out, without retired actors


def check_token(node: SimReplica, token: Token) -> None:
    """Check that a node accepts a token exactly if it has all the events that the issuer had."""
    clock = node.clock(token.bucket)
    if node.store.buckets.has(token.bucket, token.issued) != covers(clock, token.clock):
        raise Violation(f"tokens: {node.name} misreads {token.issued}, and lacks {missing(clock, token.clock)}")


def check_feed(node: SimReplica, token: Token, history: History) -> bool:
    """Check that a feed resumed from a token reports the objects written since, and no others.

    Return False if the node cannot resume from it.
    """
    clock = node.clock(token.bucket)
    if not covers(clock, token.clock) or node.disk.flipped:
        return False
    try:
        reported = _changed(node, token)
    except TokenTooOld:
        return False
    since = [e for e in history.between(token.clock, clock) if not e.fold and not e.row.startswith(SYSTEM)]
    where = f"{token.bucket} at {node.name}"
    if skipped := {object_prefix(event.row) for event in since if _shows(event, token, history, clock)} - reported:
        raise Violation(f"feed: {where} skips the changes of {sorted(skipped)}")
    announced = tuple(scope for event in history.between(token.clock, clock) for scope in _scopes_of(event))
    if repeated := {head for head in reported if not head.startswith(announced)} - {
        object_prefix(event.row) for event in since
    }:
        raise Violation(f"feed: {where} reports {sorted(repeated)}, which did not change after the position")
    return True


def _scopes_of(event: RowEvent) -> list[bytes]:
    """Return the scopes that an event reports as expired or as visible again."""
    if event.row.startswith(notices.REVIVALS):
        return [event.row[len(notices.REVIVALS) :]]
    is_notice = event.row.startswith(notices.NOTICES) and event.payload is not None
    return notices.scopes_in(values.load(event.payload)[2]) if is_notice else []


def _shows(event: RowEvent, token: Token, history: History, clock: Clock) -> bool:
    """Return whether an event must be reported. A register write may have lost, and a replayed removal found no row."""
    if event.kind == LATEST or counter_of(event.row) in history.inexact:
        return False
    is_handed_back = any(one.is_within(clock) and one.returns(event) for one in history.hand_backs)
    if is_handed_back and history.expected(event.row, clock) in (None, history.expected(event.row, token.clock)):
        return False  # if the restored server had what was deleted, the hand-back's own event must be reported
    return bool(event.payload) or history.expected(event.row, token.clock) is not None


def _changed(node: SimReplica, token: Token) -> set[bytes]:
    heads: set[bytes] = set()
    with node.store.lock:
        scan = LogScan(node.store, token.bucket, b"", False, token.issued, SEEN_MAX)
        while not scan.done:
            scan.fill()
            if scan.found:
                heads.update(head for head, _, _ in scan.found)
                scan.advance(len(scan.found))
    return heads
