"""Finds a system's edits in the snapshots that it sends late, twice, out of order, and mixed with the hub's echoes.

The snapshots of one record are kept in version order beside the hub's own writes.  An edit is a change between
consecutive snapshots that the hub did not make.  The edits are recomputed whenever either list changes, so the result
does not depend on the order of arrival.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Any

from crdtsync.hub.edits.edit import (
    ACCUMULATING,
    BLANK,
    EXISTS,
    IGNORED,
    INITIAL,
    NEVER,
    OLD,
    TICK,
    TIME,
    VALUE,
    Edit,
    after_deletion,
    counts,
    next_edit,
)

VERSIONS_KEPT = 16  # a snapshot that is later than this is ignored
SNAPSHOTS_PER_VERSION = 8
WRITES_KEPT = 32  # more make the history shorter, down to two versions
WRITES_MAX = 256
CUMULATIVE = (*ACCUMULATING, "fww")  # policies under which an edit builds on the system's previous one

Snapshot = dict[str, Any]


@dataclass(slots=True)
class Moment:
    """The snapshots of one version.  Their order is unknown, except that one of `last` is the last."""

    version: float
    time: float
    baseline: bool  # all of them came from backfills
    seen: list[Snapshot] = field(default_factory=list)
    last: list[Snapshot] = field(default_factory=list)

    def in_order(self, before: Snapshot, writes: list[OwnWrite], following: Moment | None) -> list[Snapshot]:
        """The likeliest order: changes add up, the hub's `writes` stay, and the last state lasts into `following`.

        A deletion comes last, so that a late snapshot does not undo it.  A value that a repeated write found comes
        after the system's other edits, since it was the last before the write.
        """
        if len(self.seen) == 1:
            return self.seen
        written = {name: write.values[name] for write in writes for name in write.times}
        found = {n: v for w in writes for n, (_, *values) in w.found.items() for v in values if v != w.values[n]}
        later = following.seen if following else []

        def progress(snapshot: Snapshot) -> tuple[bool, int, int, int]:
            changes = sum(before.get(name) != value for name, value in snapshot.items())
            return not snapshot[EXISTS], changes, _shared(snapshot, found), _shared(snapshot, written)

        def continuity(snapshot: Snapshot) -> int:
            unwritten = (item for item in snapshot.items() if item not in written.items())
            return sum(any(item in each.items() for each in later) for item in unwritten)

        final = max(reversed(self.last), key=lambda one: (not one[EXISTS], continuity(one), progress(one)))
        return [*sorted((snapshot for snapshot in self.seen if snapshot != final), key=progress), final]


@dataclass(slots=True)
class OwnWrite:
    """A write that took effect after version `low`, up to `high`."""

    low: float
    high: float
    values: Snapshot  # as the system stored them
    times: dict[str, float]  # of the edits that they came from
    # Fields whose every change up to `high` is the write's doing, because the system's form of them is not known yet.
    # With EXISTS it is also any default: creating a record can take several steps, each with its own webhook.
    opaque: list[str] = field(default_factory=list)
    restored: list[str] = field(default_factory=list)  # fields whose values the system had itself in version `low`
    # field -> [the time of its value, then what the last two refused repeats found in place of that value]
    found: dict[str, list[Any]] = field(default_factory=dict)

    def date(self, name: str, old: Any, new: Any, moment: Moment, time: float) -> float:
        """Correct the `time` of an edit that the hub did not know of when it planned this write."""
        if new in self.found.get(name, ())[1:]:
            written: float = self.found[name][0]
        elif name in self.times and moment.version > self.low:
            written = self.times[name]
        else:
            return time
        if self.high == math.inf and _alike(new, self.values[name]):
            # Probably the system's form of the unanswered write.  It must not beat newer edits until that is known.
            return min(time, max(written, INITIAL) + TICK)
        if name != EXISTS and old is not None and old == self.values[name]:  # it has replaced the written value
            return max(time, written + TICK)
        # A time in whole seconds does not show whether the edit came before or after a value from the same second.
        # If it came after, it must win.  If it came before, the two are concurrent and either may.
        return max(time, written + TICK) if written // 1 == moment.time else time

    def explains(self, name: str, value: Any, version: float, settled: bool) -> bool:
        """Whether a change can be this write's doing.  A `settled` snapshot is known to be the last of its version."""
        if name in self.values and self.values[name] == value:
            return version > self.low or name not in self.restored
        if name == EXISTS or version > self.high or (version == self.high and settled):
            return False
        return name in self.opaque or (EXISTS in self.opaque and not (value and name in self.values))


@dataclass(slots=True)
class Summary:
    """What the snapshots up to a version amount to."""

    version: float = -math.inf
    values: dict[str, list[Any]] = field(default_factory=dict)  # what each field may be now; the likeliest is last
    edits: dict[str, Edit] = field(default_factory=dict)
    given: dict[str, float] = field(default_factory=dict)  # time of the last value that the hub wrote to each field

    def advance(
        self, moment: Moment, following: Moment | None, writes: list[OwnWrite], policies: Mapping[str, str]
    ) -> None:
        """Take the next moment into account."""
        recent = [write for write in writes if write.low <= moment.version and self.version <= write.high]
        record = {name: values[-1] for name, values in self.values.items()}
        created = next((write.values for write in recent if write.values.get(EXISTS)), record)
        edited: set[str] = set()
        earlier = dict(self.edits)
        for snapshot in moment.in_order(record if record.get(EXISTS) else created, recent, following):
            settled = moment.last == [snapshot]
            done = [w for w in recent if w.high < moment.version or (w.high == moment.version and settled)]
            for write in done:
                self.given |= write.times
            if not snapshot[EXISTS]:
                record = {name: value for name, value in record.items() if name == EXISTS}
                deleted_at = [write.times.get(EXISTS) for write in recent if write.values.get(EXISTS) is False]
                self.edits = after_deletion(self.edits, deleted_at[-1] if deleted_at else None, policies)
                earlier = dict(self.edits)
            for name, value in snapshot.items():
                policy = policies.get(name)
                if (
                    self._changes(record, name, value, in_order=policy in ACCUMULATING or (settled and name in edited))
                    and counts(policy, value)
                    and not any(write.explains(name, value, moment.version, settled) for write in recent)
                ):
                    if name in edited and name != EXISTS and policy not in CUMULATIVE:
                        # The time must not depend on how many states of this version have arrived: by now another
                        # system may have got the value, and made an edit that is dated just after it.
                        previous = earlier.get(name)
                    else:
                        previous = self.edits.get(name)
                    time, seen = self._date(moment, record, name, value, recent)
                    self.edits[name] = next_edit(policy, previous, record.get(name), value, time, seen)
                    edited.add(name)
            record |= snapshot
            self._date_survivors(snapshot, done, recent, policies)
        self.version, self.values = moment.version, {name: [value] for name, value in record.items()}
        if len(moment.last) > 1:
            # An edit that stands has no alternatives: if the order was another one, the next version corrects it.
            standing = {name for name in edited if name in self.edits and self.edits[name][VALUE] == record.get(name)}
            for name in record.keys() - standing:
                self.values[name][:0] = [
                    each[name] for each in moment.last if each.get(name, record[name]) != record[name]
                ]

    def _changes(self, record: Snapshot, name: str, value: Any, *, in_order: bool) -> bool:
        """Unless the snapshots count as `in_order`, a value of the previous version may only precede the others."""
        if name not in record:
            return True
        return record[name] != value and (in_order or value not in self.values.get(name, ()))

    def _date_survivors(
        self, snapshot: Snapshot, done: list[OwnWrite], recent: list[OwnWrite], policies: Mapping[str, str]
    ) -> None:
        """An edit that still shows after a write of its field came after it, though they share a version."""
        for name in {name for write in done for name in write.times} & self.edits.keys() & snapshot.keys():
            edit, given = self.edits[name], self.given[name]
            if (
                edit[VALUE] == snapshot[name]
                and INITIAL < edit[TIME] <= given
                and policies.get(name) not in CUMULATIVE
                and not any(write.values.get(name, write) == edit[VALUE] for write in recent)
            ):
                self.edits[name] = [given + TICK, edit[VALUE], edit[OLD], given]

    def _date(
        self, moment: Moment, record: Snapshot, name: str, value: Any, recent: list[OwnWrite]
    ) -> tuple[float, float]:
        """`time` and `seen` for `next_edit`.  `record` is the state before the edit."""
        time, seen = moment.time, self.given.get(name, NEVER)
        for write in recent:
            time = write.date(name, record.get(name), value, moment, time)
        if record.get(EXISTS) is False:  # its author has seen the deletion
            seen = max(seen, self.given.get(EXISTS, NEVER), self.edits.get(EXISTS, [NEVER])[TIME])
        elif name not in record:
            time = BLANK if value is None else INITIAL if moment.baseline else time
        return time, seen


@dataclass(slots=True)
class History:
    """The recent snapshots of one record in one system, and the hub's writes among them."""

    base: Summary = field(default_factory=Summary)
    moments: list[Moment] = field(default_factory=list)
    writes: list[OwnWrite] = field(default_factory=list)

    @property
    def ambiguous(self) -> bool:
        """Whether different snapshots claim the newest version, so that only a fresh read can show the record."""
        return bool(self.alternatives())

    def alternatives(self) -> dict[str, list[Any]]:
        """The values of each field in which the snapshots that may be the newest differ."""
        last = self.moments[-1].last if self.moments else []
        names = {name for one in last[:-1] for name in one if one[name] != last[-1].get(name, one[name])}
        return {name: [one.get(name) for one in last] for name in names}

    def add(self, version: float, time: float, snapshot: Snapshot, *, current: bool, baseline: bool) -> bool:
        """Insert a snapshot.  Returns whether it is new.  A `current` one follows all others of its version."""
        if version <= self.base.version:
            return False
        moment = next((moment for moment in self.moments if moment.version == version), None)
        if moment is None:
            moment = Moment(version, time, baseline)
            self.moments = sorted([*self.moments, moment], key=lambda moment: moment.version)
        before = (moment.baseline, list(moment.last), len(moment.seen))
        moment.baseline &= baseline or current
        if current:
            moment.last = [snapshot]
        elif snapshot not in moment.seen:
            moment.last = [*moment.last[1 - SNAPSHOTS_PER_VERSION :], snapshot]
        if snapshot not in moment.seen:
            moment.seen = [*moment.seen[1 - SNAPSHOTS_PER_VERSION :], snapshot]
        return before != (moment.baseline, moment.last, len(moment.seen))

    def add_response(self, version: float, time: float, snapshot: Snapshot, earlier: Snapshot | None) -> None:
        """Insert the response to a write.  Of its version, it follows the snapshots that have the `earlier` values.

        Any other may show an edit that overtook the response.
        """
        self.add(version, time, snapshot, current=False, baseline=False)
        for moment in self.moments:
            if moment.version == version:
                others = (each for each in moment.last if earlier is None or not earlier.items() <= each.items())
                moment.last = [*(each for each in others if each != snapshot), snapshot]

    def end_creations(self) -> None:
        """A creation is over at the first snapshot with all its values, even if its response came much later."""
        for write in self.writes:
            if EXISTS in write.opaque:
                complete = (m.version for m in self.moments if any(write.values.items() <= s.items() for s in m.seen))
                write.high = min([write.high, *(version for version in complete if version > write.low)])

    def summary(self, policies: Mapping[str, str], unanswered: OwnWrite | None) -> Summary:
        base = self.base
        summary = Summary(base.version, dict(base.values), dict(base.edits), dict(base.given))
        writes = [*self.writes, unanswered] if unanswered else self.writes
        for moment, following in zip_longest(self.moments, self.moments[1:]):
            summary.advance(moment, following, writes, policies)
        return summary

    def prune(self, policies: Mapping[str, str], unanswered: OwnWrite | None, keep: int = VERSIONS_KEPT) -> None:
        """Fold the oldest moments into the base.

        A write must stay as long as its moments do, or its echo would turn into an edit.  One version can have many
        writes, mostly of stock, whose changes are no edits anyway.
        """
        self.writes = [w for w in self.writes if any(policies.get(name) != IGNORED for name in w.values)]
        while len(self.moments) > keep or (len(self.writes) > WRITES_KEPT and len(self.moments) > 2):
            writes = [*self.writes, unanswered] if unanswered else self.writes
            self.base.advance(self.moments.pop(0), next(iter(self.moments), None), writes, policies)
            self.writes = [write for write in self.writes if write.high >= self.base.version]
        self.writes = [write for write in self.writes if write.high >= self.base.version][-WRITES_MAX:]

    def to_row(self) -> list[Any]:
        base = self.base
        return [
            [base.version, base.values, base.edits, base.given],
            [[m.version, m.time, m.baseline, m.seen, None if m.last == m.seen else m.last] for m in self.moments],
            [[w.low, w.high, w.values, w.times, w.opaque, w.restored, *filter(None, [w.found])] for w in self.writes],
        ]

    @classmethod
    def from_row(cls, row: list[Any]) -> History:
        moments = [Moment(version, at, first, seen, last or list(seen)) for version, at, first, seen, last in row[1]]
        return cls(Summary(*row[0]), moments, [OwnWrite(*write) for write in row[2]])


def _alike(one: Any, other: Any) -> bool:
    """Whether two values are texts that differ only in case, spaces and punctuation."""
    if not (isinstance(one, str) and isinstance(other, str)):
        return False
    return [*filter(str.isalnum, one.casefold())] == [*filter(str.isalnum, other.casefold())]


def _shared(snapshot: Snapshot, values: Snapshot) -> int:
    return sum(item in snapshot.items() for item in values.items())
