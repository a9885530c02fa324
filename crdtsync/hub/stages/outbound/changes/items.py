"""Turns a step into a write in the system's shape, by the flow's `where`, `when`, `map` and transform."""

from __future__ import annotations

from typing import Any, Literal

from crdtsync.hub.connector import Transition, Write
from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.equality import equal, equal_fields
from crdtsync.hub.kit.json_null import as_none
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.mapping.pages import Invalid, Item
from crdtsync.hub.stages.outbound.changes.images import Values
from crdtsync.hub.stages.outbound.changes.reader import Step
from crdtsync.hub.store import state


class ChangeItems:
    def __init__(self, mapper: Mapper) -> None:
        self._mapper, self._flow = mapper, mapper.flow
        self._when = expressions.predicate(self._flow.when) if self._flow.when else None
        self._id = state.digest(self._flow.name)[:8]

    def item(self, step: Step) -> Item | None:
        """None if the flow leaves the step out."""
        write = Write(step.key, {}, {}, {}, id=f"{self._id}-{step.id}", version=step.version, time=step.time)
        write.correlation = step.correlation
        values = self._mapper.select(step.after or step.before or {})
        try:
            return Item(write, values) if self._fill(write, step) else None
        except (Invalid, ValueError) as error:
            return Item(write, values, error=str(error))

    def _fill(self, write: Write, step: Step) -> bool:
        """Returns whether the flow sends it."""
        write.key_data = self._mapper.key_data(step.key)
        if step.kind == "erase":
            write.deleted = write.erase = True
            write.transition = Transition("delete", None, step.system, step.transaction)
            return True
        if not self._meets_condition(step, write.key_data):
            return False
        before, after = self._shaped(step.before), self._shaped(step.after)
        if not self._is_wanted(before, after):
            return False
        write.deleted, write.data = after is None, after or {}
        write.changed = write.data if before is None else _differing(before, write.data)
        write.transition = Transition(_kind(step, before, after), before, step.system, step.transaction)
        return True

    def _meets_condition(self, step: Step, key: Values) -> bool:
        """To `when`, a record that only gets another key, or is sent in a backfill, has the same values as before."""
        if self._when is None:
            return True
        old, new = self._clear(key, step.before), self._clear(key, step.after)
        if step.kind != "change":
            old = new = old if new is None else new
        try:
            return self._when({"old": old, "new": new})
        except Exception as error:
            detail = "" if self._mapper.fields.personal else f": {error!s:.300}"
            raise Invalid(f"`when` of the flow failed with {type(error).__name__}{detail}") from None

    def _is_wanted(self, before: Values | None, after: Values | None) -> bool:
        if after is None:
            return before is not None and self._flow.deletes
        if before is None:
            return self._flow.creates
        # `when` may be about a field that the flow does not send.
        return not equal_fields(before, after) or self._when is not None

    def _clear(self, key: Values, record: Values | None) -> Values | None:
        """With its key, as in a message."""
        return None if record is None else key | as_none(self._mapper.fields.unseal(record))

    def _shaped(self, record: Values | None) -> dict[str, Any] | None:
        """None if the system should not have the record."""
        mapper = self._mapper
        if record is None or (self._flow.where and not mapper.matches(mapper.fields.unseal(record))):
            return None
        data = mapper.write(mapper.select(record), record)
        return None if data is None else as_none(data)


def _kind(step: Step, before: Values | None, after: Values | None) -> Literal["create", "update", "delete", "snapshot"]:
    if step.kind == "snapshot":
        return "snapshot"
    return "delete" if after is None else "create" if before is None else "update"


def _differing(before: Values, after: Values) -> Values:
    return {name: value for name, value in after.items() if name not in before or not equal(before[name], value)}
