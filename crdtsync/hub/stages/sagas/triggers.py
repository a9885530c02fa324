"""Decides what it means that a record has begun to match a saga's `where`.

The *cause* is the latest edit of the fields that `where` reads, or the record's creation.  When a saga gets its first
or another `where`, or its entity another source, the coordinator first looks at all records.  That is the *survey*.
Unless only `where` has changed, it marks each old record as skipped, whether it matches or not.  The time of a creation
would not be enough, since a reload of the table renews it.

| a record that has begun to match                                                         | is         |
|------------------------------------------------------------------------------------------|------------|
| found by the survey, with a cause from before it                                         | skipped    |
| found by the survey otherwise, unless it is certainly new: it may have matched before    | held       |
| found later, with a cause that is old, undated, an undo, or from before a restore        | held       |
| created before the saga's `where`, or before a restore                                   | held       |
| one that was skipped, or has the key of an earlier record with a run                     | held       |
| one whose key may have had a run that is pruned                                          | held       |
| one whose run was compensated, but for a step that has no compensation                   | held       |
| one whose run has completed or failed                                                    | left alone |
| new, or one whose run was compensated                                                    | started    |
"""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

from msgspec import Struct

from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.kit import codec, expressions
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.merged import Merged, Winner
from crdtsync.hub.recovery.restored_hub import is_before_recovery
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.merge.policies import RESOLUTION
from crdtsync.hub.stages.sagas.pruning import may_be_pruned
from crdtsync.hub.stages.sagas.runs import Run
from crdtsync.hub.stages.sagas.storage import TRIGGERS
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import was_ever_read
from crdtsync.hub.store.links.edit import EXISTS, NEVER
from crdtsync.hub.store.state import State

DURING_SURVEY = "This record was created or edited while the hub was finding out which ones are old, so it may be old."
MAY_BE_OLD = (
    "This record may have been dealt with: it is older than the saga, or a backfill or a verification has found it."
)
MAY_BE_LOST = (
    "This record is older than a restore of the hub, which may have lost its saga. A start would use the idempotency "
    "keys of that saga, so ask the services first. If it was compensated, use `crdtsync hub saga retry --new-key`."
)
WAS_SKIPPED = (
    "This record matches `where`, but it is older than the saga or was skipped, so it may have been dealt with."
)
FROM_UNDO = "An undo or a resolved conflict has made this record match `where`."
KEY_USED_AGAIN = (
    "An earlier record had this key, and its saga is {state}. This may be a new record, or that one after a restore, a "
    "reload or an undo."
)
KEY_FORGOTTEN = "An earlier record had this key, and the hub no longer knows whether it had a saga."
STEPS_KEPT = "This record matches `where` again. A new saga would repeat steps that were never taken back: {steps}."


class Rule(Struct, array_like=True):
    where: str
    since: float
    knew_all: bool  # the hub had read all records by then.  Otherwise the edit of an old one looks like its creation


class StoredTrigger(Struct, array_like=True):
    """It is stored as a list of its fields, so only append."""

    rule: Rule
    sources: list[str]  # the links from which the entity is read
    salt: str  # of the runs' ids, so that two hubs which call one service have different idempotency keys
    former: Rule | None = None  # the previous rule.  A record that matches it too is judged by its `since`
    is_surveyed: bool = False
    renames: str = ""  # the change log's mark, up to which renames have been handled

    def consumer(self, saga: str) -> str:
        """A new consumer begins with all records, which is the survey."""
        return f"hub-saga:{saga}:{state.digest(self.rule.where, self.rule.since)[:8]}"


class Verdict(NamedTuple):
    starts: bool = False
    hold: str = ""
    salt: str = ""  # gives the run other idempotency keys than one that a restore has lost


_decode = codec.decoder(StoredTrigger)
_compiled = lru_cache(64)(expressions.predicate)


def load_trigger(store: State, saga: str) -> StoredTrigger | None:
    return store.rows.load(TRIGGERS + saga, _decode)


def note_trigger(config: HubConfig, store: State, saga: str) -> None:
    """Store the saga's `where` and sources.  Call it before any system is read with this file."""
    spec, before = config.sagas[saga], load_trigger(store, saga)
    flows = config.flows_about(spec.entity)
    sources = sorted({flow.link for flow in flows if flow.inbound and not (flow.dry_run or flow.movements)})
    rule = Rule(spec.where, store.clock.time(), _knows_all(config, store, spec.entity))
    trigger = StoredTrigger(rule, sources, store.clock.unique_id())
    if before is not None:
        trigger.salt, trigger.renames = before.salt, before.renames
        if set(sources) <= set(before.sources):
            if before.rule.where == spec.where:
                trigger.rule, trigger.former, trigger.is_surveyed = before.rule, before.former, before.is_surveyed
            else:
                trigger.former = before.rule if before.is_surveyed else before.former
    if trigger != before:
        store.rows.put(TRIGGERS + saga, trigger)


def _knows_all(config: HubConfig, store: State, entity: str) -> bool:
    """Return whether the hub has read all records.  Those from the API are read once the policies are stored."""
    if store.rows.get(state.POLICIES + entity) is None and next(store.bucket.keys(f"{entity}:"), None) is not None:
        return False
    readers = (flow for flow in config.flows_about(entity) if flow.inbound and not flow.dry_run)
    return all(was_ever_read(store, flow.name) for flow in readers if connector_can(config, flow.system, "scan"))


class Trigger:
    def __init__(self, pipeline: Pipeline, saga: str) -> None:
        stored = load_trigger(pipeline.state, saga)
        assert stored is not None
        self.stored, self._rows, self._row = stored, pipeline.state.rows, TRIGGERS + saga
        self._clock = pipeline.clock
        spec = pipeline.config.sagas[saga]
        self._fields, self._cancel_when = pipeline.mergers[spec.entity].fields, spec.cancel_when
        texts = [text for text in (stored.rule.where, spec.cancel_when) if text]
        is_code = any(map(expressions.FUNCTION.fullmatch, texts))
        # The fields that the conditions read.  None: they may read any.
        self._names = None if is_code else {name for text in texts for name in expressions.roots(text)}

    def note_caught_up(self, renames: str) -> None:
        """Record that the survey is over, and that renames are handled up to this mark of the change log."""
        if not self.stored.is_surveyed or self.stored.renames != renames:
            self.stored.is_surveyed, self.stored.renames = True, renames
            self._rows.put(self._row, self.stored)

    def matches(self, record: Merged) -> bool:
        """Return whether a record matches `where`, and not `cancel_when`.  Raises Invalid if one of those fails."""
        if not record.exists or record.withdrawn or not evaluate("where", self.stored.rule.where, self._fields, record):
            return False
        return not (self._cancel_when and evaluate("cancel_when", self._cancel_when, self._fields, record))

    def marks_as_old(self, record: Merged) -> bool:
        """Return whether the survey marks a record as skipped, although it does not match."""
        return record.exists and not (self.stored.is_surveyed or self.stored.former or self._is_certainly_new(record))

    def judge(self, record: Merged, run: Run | None) -> Verdict:
        """Apply the module's table to a record that has begun to match.  Its run, if it has one, has ended."""
        cause, former = self._cause(record), self._former_rule(record)
        since, created = (former or self.stored.rule).since, record.time_of(EXISTS)
        is_old = _is_before(cause.time, since)
        if run is not None and not run.is_gone and run.state in ("completed", "failed"):
            return Verdict()
        if not (self.stored.is_surveyed or former or self._is_certainly_new(record)):
            return Verdict(hold="" if is_old else DURING_SURVEY)
        if hold := self._doubt_about_earlier_run(record, run):
            return Verdict(hold=hold)
        if is_before_recovery(self._rows, created):
            return Verdict(hold=MAY_BE_LOST)
        if _is_before(created, since):
            return Verdict(hold=MAY_BE_OLD)
        return Verdict(hold=FROM_UNDO) if cause.system == RESOLUTION else Verdict(starts=True)

    def _doubt_about_earlier_run(self, record: Merged, run: Run | None) -> str:
        if run is None:
            return KEY_FORGOTTEN if may_be_pruned(record.deleted_at, self._clock.time()) else ""
        if run.is_gone:
            return KEY_USED_AGAIN.format(state=run.state)
        if run.state == "skipped":
            return WAS_SKIPPED
        return STEPS_KEPT.format(steps=", ".join(run.kept)) if run.kept else ""

    def _is_certainly_new(self, record: Merged) -> bool:
        return self.stored.rule.knew_all and not _is_before(record.time_of(EXISTS), self.stored.rule.since)

    def _cause(self, record: Merged) -> Winner:
        names = record.winners if self._names is None else [*self._names, EXISTS]
        winners = (record.winners[name] for name in names if name in record.winners)
        return max(winners, key=lambda winner: winner.time, default=Winner("", NEVER))

    def _former_rule(self, record: Merged) -> Rule | None:
        with suppress(Invalid):  # its function may be gone
            if (former := self.stored.former) is not None and evaluate("where", former.where, self._fields, record):
                return former
        return None


def evaluate(key: str, condition: str, fields: Fields, record: Merged) -> bool:
    """Return whether a record meets the condition that the file has under this key.  Raises Invalid if that fails."""
    try:
        predicate = expressions.predicate if expressions.FUNCTION.fullmatch(condition) else _compiled
        return not condition or predicate(condition)(fields.unseal(record.values))
    except Exception as error:
        detail = type(error).__name__ if fields.personal else f"{type(error).__name__}: {error!s:.300}"
        raise Invalid(f"`{key}` of the saga failed with {detail}.") from None


def _is_before(edited: float, moment: float) -> bool:
    """Some databases date their changes in whole seconds."""
    return edited < (moment // 1 if edited % 1 == 0 else moment)
