"""The conflict log, and the queue of conflicts that wait for a person.

A conflict is a dict: id, entity, key, field, kind, policy, sides, value, winner, time, correlation, priority, deadline,
level, status, closed, by, reason.  Its kind is `concurrent` (the policy decided), `manual`, `review` (beyond
`review_above`), `negative` (a ledger below `min`), `error` (the policy failed) or `creation` (see `creations.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crdtsync.hub.records.merged import HELD, NUMBER_OF_COPIES, ConflictMark
from crdtsync.hub.records.record import Record
from crdtsync.hub.spec import Field
from crdtsync.hub.stages.merge.policies import Candidate
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import INITIAL, is_dated
from crdtsync.hub.store.logs.stats import Stats
from crdtsync.hub.store.state import State

REFUSAL = "The resolution by "  # how the hub's reason for refusing a value starts
UNAPPLIED = "unapplied"  # in a conflict, the receipts of the answers that came too late or were refused
UNAPPLIED_MAX = 100


def sides_of(candidates: list[Candidate]) -> list[dict[str, Any]]:
    return [{"system": one.system, "value": one.value, "time": max(one.time, INITIAL)} for one in candidates]


def answer_to(row: dict[str, Any], side: str, value: Any, by: str, reason: str) -> dict[str, Any]:
    """Return the request that resolves a conflict.  It says which edits the person has chosen among."""
    seen = {"side": side, "seen": digest_of_sides(row)} if row["kind"] in ("manual", NUMBER_OF_COPIES) else {}
    seen = {"side": side} if row["kind"] in ("repeat", HELD) else seen
    return {"resolve": row["id"], "value": value, "by": by[:200], "reason": reason[:2000], **seen}


def note_unapplied(store: State, id: str, receipt: str, *, was_open: bool) -> None:
    """Call it after an answer.  Two people can have one name, so only its receipt tells whose answer has counted."""
    key = (state.OPEN_CONFLICTS if was_open else state.CLOSED_CONFLICTS) + id
    if (row := store.rows.get(key)) is not None and (not was_open or row["reason"].startswith(REFUSAL)):
        store.rows.put(key, row | {UNAPPLIED: [*row.get(UNAPPLIED, ()), receipt][-UNAPPLIED_MAX:]})


def digest_of_sides(row: dict[str, Any]) -> str:
    return state.digest(sorted({repr(side["value"]) for side in row["sides"]}))


def _id(record: Record, name: str, candidates: list[Candidate]) -> str:
    return state.digest(record.name, name, [(one.link, one.time) for one in candidates])[:12]


def _are_concurrent(candidates: list[Candidate]) -> bool:
    """A policy also decides between first values, and against an edit whose author had seen the winner."""
    return len(candidates) > 1 and is_dated(candidates[-2].time) and candidates[-2].time > candidates[-1].after


def _is_later_answer(mark: ConflictMark, own: ConflictMark | None) -> bool:
    """Return whether `mark` closes a question that `own` lacks, predates or still shows as open."""
    if mark.kind or mark.since is None:
        return False
    if own is None:
        return True
    if own.since is None:  # a policy has decided it
        return False
    return own.since < mark.since or (own.since == mark.since and bool(own.kind))


class Conflicts:
    """Writes conflicts into the record's unit of work, so that they are stored together with its merge."""

    def __init__(self, store: State, stats: Stats | None = None) -> None:
        self.store, self._rows, self._stats = store, store.rows, stats or Stats()

    def logged(self, record: Record, name: str, candidates: list[Candidate]) -> bool:
        """Whether a policy has already decided between these very edits."""
        return name in record.merged.conflicts and record.merged.conflicts[name].id == _id(record, name, candidates)

    def log(self, record: Record, name: str, field: Field, candidates: list[Candidate], winner: Candidate) -> None:
        """Log a conflict that the policy has decided, once."""
        if not self.logged(record, name, candidates):
            id = _id(record, name, candidates)
            row = self._new(record, name, field, id, "concurrent", candidates)
            row |= {"value": winner.value, "winner": winner.system, "status": "merged", "closed": row["time"]}
            record.rows[state.CLOSED_CONFLICTS + id] = row
            record.merged.conflicts[name], record.merged_changed = ConflictMark(id, ""), True

    def log_voided(self, record: Record, name: str, field: Field, edit: Candidate, deletion: Candidate) -> None:
        """Log an edit that has lost to a deletion, once.  A deleted record keeps no marks, so the log is asked."""
        key = state.CLOSED_CONFLICTS + (id := _id(record, name, [edit]))
        if key not in record.rows and self._rows.get(key) is None:
            row = self._new(record, name, field, id, "concurrent", [edit, deletion])
            outcome = {"winner": deletion.system, "status": "merged", "closed": row["time"]}
            record.rows[key] = row | outcome | {"reason": f"{deletion.system} has deleted the record."}

    def withdraw_voided(self, record: Record, name: str, edit: Candidate) -> None:
        """Remove such an entry, since the record is back and the edit counts again."""
        key = state.CLOSED_CONFLICTS + _id(record, name, [edit])
        if key in record.rows or self._rows.get(key) is not None:
            record.rows[key] = None

    def open(
        self,
        record: Record,
        name: str,
        field: Field,
        kind: str,
        candidates: list[Candidate],
        reason: str = "",
        results: Sequence[dict[str, Any]] = (),
    ) -> None:
        """Put a conflict in the queue, or bring it up to date.  A part of an incident has a result for each side."""
        row, sides = self.open_row(record, name), sides_of(candidates)
        for side, result in zip(sides, results, strict=False):
            side["results"] = [result]
        since = record.merged.conflicts[name].since if row else candidates[-2:][0].time
        if row is None:
            id = state.digest(self.store.clock.unique_id())[:12]
            row = self._new(record, name, field, id, kind, candidates)
            row |= {"value": record.merged.values.get(name), "deadline": row["time"] + field.deadline}
            row |= {"incident": True} if results else {}
        elif (row["sides"], row["kind"]) == (sides, kind):
            return
        record.rows[state.OPEN_CONFLICTS + row["id"]] = row | {"sides": sides, "kind": kind, "reason": reason}
        record.merged.conflicts[name], record.merged_changed = ConflictMark(row["id"], kind, since), True

    def add(self, record: Record, name: str, row: dict[str, Any], since: float) -> None:
        """Put a conflict in the queue whose row was made elsewhere."""
        self._stats.conflict(record.entity, row["kind"])
        record.rows[state.OPEN_CONFLICTS + row["id"]] = row
        record.merged.conflicts[name], record.merged_changed = ConflictMark(row["id"], row["kind"], since), True

    def adopt(self, record: Record, name: str, mark: ConflictMark) -> None:
        """Take over a conflict that another node has opened for the record, or nothing would ever close it.

        The mark of a question that is closed is taken over too, or the question would be asked again.
        """
        own, key = record.merged.conflicts.get(name), state.OPEN_CONFLICTS + mark.id
        if _is_later_answer(mark, own) and self.open_row(record, name) is None and record.merged.exists:
            record.merged.conflicts[name] = mark
        if not mark.kind or (own and own.id == mark.id) or key in record.rows or self._rows.get(key) is None:
            return
        is_needless = self.open_row(record, name) is not None or not record.merged.exists
        record.merged.conflicts[name] = mark
        if is_needless:
            self.close(record, name, "lapsed", None, reason="Another node has merged the record since.")
            record.merged.conflicts[name] = own or mark

    def close(self, record: Record, name: str, status: str, value: Any, *, by: str = "", reason: str = "") -> None:
        """Move the field's open conflict, if any, to the log.  `status` is `resolved` or `lapsed`."""
        if row := self.open_row(record, name):
            outcome = {"status": status, "value": value, "closed": self.store.clock.time(), "by": by, "reason": reason}
            record.rows[state.OPEN_CONFLICTS + row["id"]] = None
            record.rows[state.CLOSED_CONFLICTS + row["id"]] = row | outcome
            record.rows[state.LAST_CLOSED] = row["id"]
        if record.merged.open_conflict(name):
            record.merged.conflicts[name].kind, record.merged_changed = "", True

    def refuse(self, record: Record, name: str, reason: str) -> None:
        """Leave the field's conflict open, and say why."""
        if row := self.open_row(record, name):
            record.rows[state.OPEN_CONFLICTS + row["id"]] = row | {"reason": reason}
            record.touch(())

    def negative_level(self, record: Record, name: str) -> int | None:
        """The level of a ledger that is below its `min`, as of its last merge."""
        row = self.open_row(record, name)
        return row["sides"][0]["value"] if row and row["kind"] == "negative" else None

    def open_row(self, record: Record, name: str) -> dict[str, Any] | None:
        if not record.merged.open_conflict(name):
            return None
        key = state.OPEN_CONFLICTS + record.merged.conflicts[name].id
        row: dict[str, Any] | None = record.rows.get(key) or self._rows.get(key)
        return row

    def _new(
        self, record: Record, name: str, field: Field, id: str, kind: str, candidates: list[Candidate]
    ) -> dict[str, Any]:
        self._stats.conflict(record.entity, kind)
        if kind in ("concurrent", "manual") and _are_concurrent(candidates):
            record.contested.append(name)
        return {
            "id": id, "entity": record.entity, "key": record.key, "field": name, "kind": kind, "policy": field.merge,
            "sides": sides_of(candidates), "value": None, "winner": "", "time": self.store.clock.time(),
            "correlation": record.cause.correlation, "priority": field.priority, "deadline": None, "level": 0,
            "status": "open", "closed": None, "by": "", "reason": "",
        }  # fmt: skip
