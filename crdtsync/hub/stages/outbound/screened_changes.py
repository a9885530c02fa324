"""Applies the screen to a flow that delivers every change.

A change is sent only if its record was allowed then and still is, so a backlog or a replay sends nothing after a
withdrawal.  The withdrawal is one deletion without values, whatever `when` and `deletes` say.  The flow remembers for
each record what the system may have: before a write if that is more, and after the answer if it is less.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result, Transition
from crdtsync.hub.mapping.pages import Item, Plan
from crdtsync.hub.rules.privacy.dependents import Dependents
from crdtsync.hub.rules.privacy.screen import Level
from crdtsync.hub.stages.core.lock import FairLock
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.outbound.changes.dues import DueChanges
from crdtsync.hub.stages.outbound.changes.images import Values
from crdtsync.hub.stages.outbound.changes.items import ChangeItems
from crdtsync.hub.stages.outbound.changes.reader import Step
from crdtsync.hub.stages.outbound.delivery import Interrupted
from crdtsync.hub.stages.outbound.dues import Due
from crdtsync.hub.stages.outbound.screened_dues import Watch
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.tasks.steps import Signal


class ScreenedItems(ChangeItems):
    def __init__(self, route: Route, dependents: Dependents, *, ran_unrestricted: bool) -> None:
        super().__init__(route.mapper)
        self._dependents, self._screen = dependents, dependents.screen
        self._keeps_versions = route.keeps_versions
        self._unnoted = Level.NOTHING if ran_unrestricted else None
        self.planned: dict[str, Level | None] = {}  # by key, the level once its item is sent.  None: it is deleted

    def level_sent(self, key: str) -> Level | None:
        """None if the flow has sent nothing of the record."""
        level = self._dependents.level(key)
        return self._unnoted if level is None else level

    def item(self, step: Step) -> Item | None:
        key, sent = step.key, self.level_sent(step.key)
        if step.kind == "erase":
            return self._planned(super().item(step), None)
        before = self._level_of(key, step.before)
        now = self._dependents.verdict(key).level
        level = max(now, before if step.after is None else self._level_of(key, step.after))
        had = before if sent is None and step.before is not None else sent
        may_have = had is not None and had < Level.UNREAD
        if level >= Level.UNREAD or (step.after is None and not may_have):
            if may_have:
                return self._planned(self._removal(step), Level.RECORD)
            self._dependents.note_level(key, Level.RECORD)
            return None
        earlier = step.before if may_have and before < Level.UNREAD else None
        seen = replace(step, before=self._seen(key, earlier, max(before, level)))
        seen.after = self._seen(key, step.after, level)
        item = super().item(seen)
        if item is None and may_have and had != level and seen.after is not None:  # only what is withheld has changed
            item = super().item(replace(seen, kind="snapshot", before=None))
        if item is not None and seen.after is not None and (sent is None or level < sent):
            self._dependents.note_level(key, Level.NOTHING)
        return self._planned(item, None if seen.after is None else level)

    def _level_of(self, key: str, values: Values | None) -> Level:
        return Level.NOTHING if values is None else self._screen.verdict(key, values).level

    def _seen(self, key: str, values: Values | None, level: Level) -> Values | None:
        return self._screen.blanked(key, values) if values is not None and level else values

    def _removal(self, step: Step) -> Item | None:
        """It has only the key, like an erasure.  But a receiver must take the record again after a new consent."""
        item = super().item(replace(step, kind="erase", before=None, after=None))
        if item is not None and not item.error:
            item.write.erase = self._keeps_versions  # a deletion would leave the earlier ones
            item.write.transition = Transition("delete", {}, step.system, step.transaction)
        return item

    def _planned(self, item: Item | None, level: Level | None) -> Item | None:
        if item is not None:
            self.planned[item.write.key] = level
        return item


class ScreenedChanges(DueChanges):
    def __init__(self, route: Route, worker: Worker, log: ChangeLog, lock: FairLock, dependents: Dependents) -> None:
        super().__init__(route, worker, log, lock)
        ran_unrestricted = bool(self._store.rows.get(state.UNNOTED + route.flow.name))
        self._items = self._screened = ScreenedItems(route, dependents, ran_unrestricted=ran_unrestricted)
        self._dependents, self._watch = dependents, Watch(self._store, route.flow.name, dependents, self._has_changed)

    def _has_changed(self, key: str, level: Level) -> bool:
        sent = self._screened.level_sent(key)
        return sent is not None and min(sent, Level.UNREAD) != min(level, Level.UNREAD)

    def _may_join(self, step: Step) -> bool:
        """Only while nothing is withheld, since `planned` has one level for each record."""
        if not super()._may_join(step) or step.after is None or self._screened.planned.get(step.key) != Level.NOTHING:
            return False
        dependents = self._dependents
        return not (dependents.verdict(step.key).level or dependents.screen.verdict(step.key, step.after).level)

    def open(self, news: Signal) -> None:
        super().open(news)
        self._watch.open(news, sweeps_if_new=True)  # such a flow does not start again when its rules change

    def close(self) -> None:
        self._watch.close()
        super().close()

    def take_requests(self, due: Due) -> None:
        due.is_judging = self._watch.advance()
        super().take_requests(due)

    def take_changes(self, due: Due, most: int) -> None:
        super().take_changes(due, most)
        due.has_more |= due.is_judging

    def plan(self, keys: Sequence[str], *, force: bool = False, earlier: Plan | None = None) -> Plan:
        """A batch outlasts an outage of the system, during which consent can be withdrawn."""
        plan = super().plan(keys, force=force, earlier=earlier)
        for write in (item.write for item in plan.items if item.write.data or not item.write.deleted):
            if self._dependents.verdict(write.key).level > (self._screened.planned.get(write.key) or Level.NOTHING):
                self._start_from_cursor()
                self._replays = None
                raise Interrupted
        return plan

    def confirm(self, items: list[Item], results: list[Result], attempts: Counter[str]) -> None:
        for item, result in zip(items, results, strict=True):
            if result.status in ("ok", "rejected"):
                level = self._screened.planned.pop(item.write.key)
                if result.status == "ok":
                    self._dependents.note_level(item.write.key, level)
        super().confirm(items, results, attempts)
