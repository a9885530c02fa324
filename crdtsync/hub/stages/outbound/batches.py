"""The strategy for what is written together, in its plain form: one flow, and one call of the connector at a time.

`ordered/grouping.py` extends it for a database.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence, Set
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import dataclass, field
from typing import Protocol

from crdtsync.hub.connector import Connector, Result, Write
from crdtsync.hub.kit.single_requests import DeferredLook
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.held_deletions import replacements_of
from crdtsync.hub.stages.outbound.delivery import Delivery, Postponement
from crdtsync.hub.stages.outbound.dues import Due
from crdtsync.hub.stages.outbound.giving_way import GivingWay
from crdtsync.hub.stages.outbound.one_way import RowSource
from crdtsync.hub.stages.outbound.retries import Retries
from crdtsync.hub.tasks.lifecycle.conditions import MustWait, Reason, reason_behind

Dues = dict[Delivery, Due]
Reasons = dict[Delivery, Reason]
Attempts = Mapping[str, Counter[str]]  # by flow and key

LINGER = 0.02  # s for which the normal tier lets changes gather


class BeforeWrite(Protocol):
    def __call__(self, connector: Connector, resources: Collection[str], *, defers: bool) -> DeferredLook | None:
        """Prepare a write to these resources, outside a transaction; see `TriggerKeeper.before_write`."""


def is_called_off(error: Exception) -> bool:
    """Return whether the hub itself has given up a write before its commit, since the flow has to wait."""
    return reason_behind(error) is not None


class _Unreplicated(Exception):
    """Ends an attempt to write a batch, and undoes its transaction."""


@dataclass
class Piece:
    """The keys that are written together, by flow."""

    keys: dict[str, list[str]] = field(default_factory=dict)
    forced: dict[str, list[str]] = field(default_factory=dict)
    repeats: dict[str, list[str]] = field(default_factory=dict)  # not forced, but they stand for no new change
    batch: Batch | None = None  # if some of its records are planned already
    is_retry: bool = False  # its records have been tried before


@dataclass
class Part:
    """One flow's part of a batch."""

    delivery: Delivery
    due: Due
    attempts: Counter[str]
    keys: set[str] = field(default_factory=set)  # that were planned, with or without an item
    repeated: set[str] = field(default_factory=set)  # of those, the ones that stand for no new change
    items: list[Item] = field(default_factory=list)
    results: dict[str, Result] = field(default_factory=dict)
    moving: Sequence[Write] = ()  # the rows that leave their keys before the items are written, by those keys
    awaits_standby: bool = False  # it has writes that a standby has yet to confirm

    @property
    def removals(self) -> list[str]:
        """The keys of the rows that it takes out of a two-way system's subset."""
        items = self.items if self.delivery.flow.has_subset else ()
        return [item.write.key for item in items if item.is_removal]

    @property
    def replacements(self) -> dict[str, str]:
        """By the key of a row that it deletes in favour of another, the key of that one."""
        deleted = [item.write.key for item in self.items if item.write.deleted]
        store, entity = self.delivery.worker.context.store, self.delivery.flow.entity
        return replacements_of(store, entity, deleted) if deleted else {}

    @property
    def has_own_deletions(self) -> bool:
        """Whether it deletes rows that no application has deleted, so that their cascades must reach no new row."""
        return bool(self.removals or self.replacements)

    def add(self, keys: Sequence[str], *, force: bool = False, is_repeat: bool = False) -> Postponement | None:
        """Plan records that are due.  After a postponement, call it again."""
        planned = self._plan(keys, self.due.rewinder.rows if self.due.rewinder else None, force=force)
        if isinstance(planned, Postponement):
            return planned
        if force or is_repeat:
            self.repeated.update(keys)
        return None

    def plan(self, keys: Sequence[str], rows: RowSource | None, *, force: bool) -> list[Item]:
        """Plan records that a batch turns out to need, and return the new items.

        Raises MustWait if they cannot be planned yet, since a batch that is being written cannot be postponed.
        """
        planned = self._plan(keys, rows, force=force)
        if isinstance(planned, Postponement):
            raise MustWait(planned.reason)
        return planned

    def _plan(self, keys: Sequence[str], rows: RowSource | None, *, force: bool) -> list[Item] | Postponement:
        if self.keys:
            keys = [key for key in keys if key not in self.keys]
        items = self.delivery.plan(keys, rows, self.items, force=force) if keys else []
        if isinstance(items, Postponement):
            return items
        if created := self.due.created:
            for item in items:
                item.write.only_new = item.write.is_new = item.write.key in created
        elif not (force or self.delivery.route.two_way or self.delivery.first_copy.has_ever_ended):
            for item in items:
                item.write.is_new = not item.write.deleted
        self.keys.update(keys)
        self.items += items
        if items and (replication := self.delivery.replication).holds_creations:
            creations = (item.intent is not None and item.intent.creates for item in items)
            self.awaits_standby |= replication.holds_all or any(creations)
        return items


class Batch:
    """One attempt to write a piece."""

    def __init__(self, dues: Dues, attempts: Attempts) -> None:
        self.parts = {each.flow.name: Part(each, due, attempts[each.flow.name]) for each, due in dues.items()}
        self._is_atomic = False  # a write that is given up leaves nothing of it in the system
        self._is_complete = False
        self.deferred_look: DeferredLook | None = None  # only if it `may_be_one_request`
        # Its last write has given way, or has added creations that await a standby.  It has left nothing in the system.
        self.is_postponed = False
        self.pause = 0.0  # s for which the system is to be left to its application after the last write
        self.giving_way: GivingWay | None = None  # if the system is a database

    @property
    def resources(self) -> list[str]:
        """Those that it writes to."""
        return [part.delivery.flow.resource for part in self.parts.values() if part.items]

    def close(self) -> None:
        """No further attempt is made to write it."""
        if self.giving_way is not None:
            self.giving_way.close()

    def write(self, connector: Callable[[], Connector]) -> None:
        """Give each item its result, unless the batch `is_postponed` afterwards.  Raises Unavailable."""
        self.is_postponed = False
        try:
            if not self._is_complete:
                self._complete()
                self._is_complete = True
            self._require_replicated()
            with ExitStack() as spans:
                for part in self.parts.values():
                    if part.keys:
                        is_repeat = len(part.repeated) == len(part.keys)
                        traced = part.delivery.traced(part.keys, part.items, part.attempts, force=is_repeat)
                        spans.enter_context(traced)
                if self.resources:
                    self._send_all(connector)
        except _Unreplicated:
            self.is_postponed = True
        except Exception as error:
            self.give_up(is_undone=self._is_atomic and is_called_off(error))
            raise

    def planning_late(self, part: Part, keys: list[str], *, force: bool) -> AbstractContextManager[list[str]]:
        """Return a context with those of the keys that may be planned in it, after the start of their turn."""
        return nullcontext(keys)

    def may_be_one_request(self, connector: Connector) -> bool:
        return False

    def give_up(self, *, is_undone: bool) -> None:
        """`is_undone`: the system is known not to have applied its items."""
        for part in self.parts.values():
            if part.items:
                part.delivery.unanswered(part.items, is_undone=is_undone or part.delivery.has_sent_no_commit)

    def _require_replicated(self) -> None:
        """Call it before records that were added to the batch are sent, while all else can still be undone."""
        if any(part.awaits_standby for part in self.parts.values()):
            raise _Unreplicated

    def _look_at_triggers(self) -> None:
        """Call it before any write that is not a single request."""
        if self.deferred_look is not None:
            self.deferred_look.look()
            self.deferred_look = None

    def _complete(self) -> None:
        """Add the records that these cannot do without."""

    def _send_all(self, connector: Callable[[], Connector]) -> None:
        for part in self.parts.values():
            keys = [item.write.key for item in part.items]
            part.results = dict(zip(keys, part.delivery.send(part.items), strict=True))


class Batches:
    def __init__(self, retries: Retries | None = None) -> None:
        """Without `retries`, it tries no dead letter again."""
        self._retries = retries
        self.lock: AbstractContextManager[None] = nullcontext()  # under which the loop finds what is due

    def reasons_to_wait(self, flows: Sequence[Delivery], own: Reasons, paused: Set[Delivery]) -> Reasons:
        """Return the flows that still have to wait for their `own` reasons, and those that have to wait with them."""
        return own

    def taking_part(self, active: Sequence[Delivery], with_news: Sequence[Delivery]) -> Sequence[Delivery]:
        """The flows of a turn, in the order in which they are written."""
        return with_news

    @property
    def has_met_open_span(self) -> bool:
        """Return whether the last `find` may have left changes behind until a source's transaction ends."""
        return False

    def prepare_turn(self) -> None:
        """Ask the system what `find` has to know, which cannot ask under the lock.  Raises Unavailable."""

    def close(self) -> None:
        """The loop has ended, and may not run again for long."""

    def find(self, dues: Dues, *, takes_changes: bool) -> tuple[list[Delivery], list[Piece] | None]:
        """Fill in the changes that are due.

        Returns the flows that have to move rows first, and the pieces if it has formed them already under the lock.
        """
        for delivery, due in dues.items() if takes_changes else ():
            delivery.dues.take_changes(due, 0)
        return [delivery for delivery, due in dues.items() if delivery.notice_renames(due)], None

    def before_moves(self, dues: Dues, renaming: Sequence[Delivery]) -> Iterator[Piece]:
        """Take out of `dues` what has to be written before these flows move their rows."""
        return iter(())

    def after_moves(self, dues: Dues, *, has_written: bool) -> bool:
        """Take out of `dues` what the next turn has to write.  Returns whether this one ends without a commit."""
        return False

    def pieces(self, dues: Dues) -> Iterator[Piece]:
        for delivery, due in dues.items():
            for keys, is_forced in batches_of(delivery, due, probes=True):
                by_flow = {delivery.flow.name: keys}
                yield Piece(forced=by_flow) if is_forced else Piece(by_flow)

    def batch(self, dues: Dues, attempts: Attempts) -> Batch:
        return Batch(dues, attempts)

    def is_outdated(self, batch: Batch) -> bool:
        """Return whether to end the turn, since the batch was planned for an earlier schema.  Raises Unavailable."""
        return False

    def sets_aside(self, batch: Batch) -> bool:
        """Return whether to end the turn, since the next can do without what this postponed batch waits for."""
        return False

    def note_written(self, batch: Batch) -> None:
        """Its results are confirmed."""

    def note_pages_written(self) -> None:
        """Whole pages are delivered, which may cure dead letters."""
        if self._retries is not None:
            self._retries.notice_write()

    def advance(self, dues: Dues) -> None:
        """Store the positions that have to move together."""

    def cures(self, dues: Dues) -> Iterator[Piece]:
        """Yield a batch of the dead letters that may be cured by now.  It is written before the iterator goes on.

        A forced write is forced again.  No change stands behind it, so an ordinary plan may find nothing to write.
        """
        if (retries := self._retries) is None or not (waiting := retries.take(list(dues))):
            return
        piece, has_cured = Piece(is_retry=True), False
        for each, keys in waiting.items():
            for key in keys:
                by_flow = piece.forced if each.route.two_way or each.failures.is_forced(key) else piece.repeats
                by_flow.setdefault(each.flow.name, []).append(key)
        yield piece
        assert piece.batch is not None
        for each, keys in waiting.items():
            part = piece.batch.parts[each.flow.name]
            retries.forget_letters(each, [key for key in keys if key in part.keys and key not in part.results])
            has_cured |= any(part.results[key].status == "ok" for key in keys if key in part.results)
        retries.tried(has_cured=has_cured)
        dues[next(iter(waiting))].has_more |= retries.is_busy


def batches_of(delivery: Delivery, due: Due, *, probes: bool = False) -> Iterator[tuple[list[str], bool]]:
    """(keys, whether they are forced).  With `probes`, a circuit breaker that is half open gets a single record."""
    for keys, is_forced in (due.forced, True), (due.keys, False):
        start = 0
        while start < len(keys):
            most = 1 if probes and delivery.worker.state == "open" else delivery.size
            size = delivery.fitting(keys[start : start + most])
            yield keys[start : start + size], is_forced
            start += size
