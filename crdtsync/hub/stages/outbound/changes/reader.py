"""Reads the change log for a flow that delivers every change, and turns its entries into steps."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from typing import Literal, NamedTuple

from msgspec import Struct

from crdtsync.hub.records.merged import VERSION_STEP
from crdtsync.hub.stages.outbound.changes.images import Images, Lookahead, Values, changes_to_send
from crdtsync.hub.store.logs.change_log import Change, ChangeLog, change_id
from crdtsync.hub.store.logs.cursors import Cursor, Ends, Position, UnreadPage
from crdtsync.hub.store.state import State

OVERTAKEN = "It reached this node after later changes of its record had been sent, as happens after a failover."
NOT_WHOLE = "The record was deleted while its key changed, so only its changed fields are known."


class Step(Struct, array_like=True, gc=False):
    """One change with the whole record, whose personal data is sealed.  A dead letter stores it, so only append."""

    id: str
    key: str
    kind: Literal["change", "rename", "erase", "snapshot"]  # each half of a rename is a step
    version: int  # grows with every step of the record
    time: float
    before: Values | None  # None: flows had no such record
    after: Values | None
    system: str = ""
    transaction: str = ""
    correlation: str = ""


class Entry(NamedTuple):
    """What to do about one change, and the position in its segment after that."""

    segment: str
    position: Position
    step: Step | None  # None: nothing
    obstacle: str = ""  # why the step must not be sent unless a person asks for it


class _Logged(NamedTuple):
    segment: str
    position: Position
    version: int
    change: Change


class ChangeReader:
    def __init__(self, store: State, log: ChangeLog, cursor: Cursor) -> None:
        self._store, self._log, self._entity = store, log, cursor.entity
        ends = log.ends(cursor.entity)
        self._returned, self._ahead = cursor.within(ends), cursor.within(ends)
        self._opened: deque[_Logged] = deque()  # of one segment, between those two cursors
        self._lookahead = Lookahead(store, log, cursor.entity)

    def read(self, most: int, go_on: Callable[[], None]) -> tuple[list[Entry], bool]:
        """(the next entries, whether the log had more at the call).  Raises PageMissing, and what `go_on` raises."""
        ends = self._log.ends(self._entity)
        if not self._opened:
            self._open(ends, most)
        if not self._opened:
            return [], False
        taken = [self._opened[index] for index in range(min(most, len(self._opened)))]
        changes = [each.change for each in taken]
        # A segment can grow after a later one was begun: its node has come back with changes that no other had.
        first = taken[0].segment
        later = [name for name, position in self._returned.positions.items() if name > first and position.next]
        passed = self._passed(later, {change.key for change in changes})
        if later:
            self._lookahead.reset()
        images = self._lookahead.images(changes, self._returned, go_on)
        if later:
            self._lookahead.reset()
        for _ in taken:
            self._opened.popleft()
        self._returned.positions[taken[-1].segment] = taken[-1].position
        entries = [self._entry(each, one, passed[each.change.key]) for each, one in zip(taken, images, strict=True)]
        return entries, bool(self._opened or self._ahead.backlog(ends))

    def unread_keys(self) -> set[str]:
        """Return the keys of the changes not yet returned.  It reads them all, so ask when the backlog is short."""
        pages = self._returned.pages(self._log, self._log.ends(self._entity))
        return {change.key for unread in pages for change in changes_to_send(unread)[unread.start :]}

    def _open(self, ends: Ends, least: int) -> None:
        unfinished = [(segment, end) for segment, end in ends.items() if self._ahead.unread(segment, end)]
        for unread in self._ahead.pages(self._log, dict(unfinished[:1])):
            self._opened.extend(_logged(unread))
            self._ahead.advance(unread)
            if len(self._opened) >= least:
                break
        if self._opened:
            self._store.node.sync()  # a change that a power cut took from the log would come again with another id

    def _passed(self, segments: list[str], keys: Collection[str]) -> dict[str, list[Change]]:
        """By key, the changes in these segments that were returned before."""
        found: dict[str, list[Change]] = defaultdict(list)
        for segment in segments:
            number, end = self._log.first_since(self._entity, segment), self._returned.position(segment).next
            while number is not None and number < end and (page := self._log.page(self._entity, segment, number)):
                for change in page.changes()[: end - number]:
                    if change.key in keys:
                        found[change.key].append(change)
                number += page.count
        return found

    def _entry(self, logged: _Logged, images: Images, passed: list[Change]) -> Entry:
        segment, position, version, change = logged
        if any((one.kind, one.system, one.new) == (change.kind, change.system, change.new) for one in passed):
            return Entry(segment, position, None)  # the node that took over has read it from the source again
        step = _step(change_id(self._entity, segment, position.next - 1), version, change, images)
        if change.kind != "erase" and any(one.version > change.version for one in passed):
            return Entry(segment, position, step, OVERTAKEN)
        return Entry(segment, position, step, "" if images.is_whole else NOT_WHOLE)


def _logged(unread: UnreadPage) -> Iterator[_Logged]:
    """The changes of one merge share a version.  They get the numbers after it, and the last the highest."""
    changes = changes_to_send(unread)
    counts = Counter([(change.key, change.version) for change in changes])
    seen: Counter[tuple[str, int]] = Counter()
    for index, change in enumerate(changes):
        merge, spare = (change.key, change.version), VERSION_STEP - 1
        if index >= unread.start:
            version = change.version + seen[merge] * spare // max(counts[merge] - 1, spare)
            yield _Logged(unread.segment, unread.position_after(index + 1), version, change)
        seen[merge] += 1


def _step(id: str, version: int, change: Change, images: Images) -> Step | None:
    """None if flows do not see the change, because its record is withdrawn or was erased later."""
    before, after = images.before, images.after
    step = Step(id, change.key, "change", version, change.time, before, after)
    step.system, step.transaction, step.correlation = change.system, change.transaction, change.correlation
    if change.kind == "erase" or (change.kind == "vacate" and before is None):  # the erasure names only the last key
        step.kind = "erase"
        return step
    if change.kind in ("rename", "vacate"):
        step.kind = "rename"
    elif change.kind == "withdraw":
        step.after = None
    elif change.kind == "restore":
        step.before = None
    is_hidden = change.was_withdrawn and change.kind != "restore"
    return None if is_hidden or (before is None and after is None) else step
