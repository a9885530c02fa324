"""Shows a simulated operator the rows that a hub holds after a gap."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from crdtsync.hub.operations import views
from crdtsync.hub.operations.description import describe
from crdtsync.hub.records.key_requests import open_request
from crdtsync.hub.records.merged import HELD
from crdtsync.hub.records.work import Work
from crdtsync.hub.store.state import State


class HeldRow(NamedTuple):
    id: str  # of its conflict
    entity: str
    key: str
    values: dict[str, Any]  # by which the operator recognises it
    previews: dict[str, dict[str, Any] | None]  # by side, the fields that are in dispute, or None if it deletes the row
    new_keys: tuple[str, ...] = ()  # that systems have given it since
    restored: tuple[str, ...] = ()  # the systems in which it has gone back in time, unless the hub has too

    @property
    def record(self) -> str:
        return f"{self.entity}:{self.key}"


def held_rows(state: State, question: Mapping[str, Any]) -> Iterator[HeldRow]:
    for entity in question["held"]:
        for row in views.conflict_log(state, status="open", entity=entity):
            if row["kind"] == HELD and row["key"]:
                previews = {side["system"]: _preview(side) for side in row["sides"]}
                values, new_keys = known_values(state, entity, row["key"]), _new_keys(state, entity, row["key"])
                yield HeldRow(row["id"], entity, row["key"], values, previews, new_keys, _restored(state, row))


def _new_keys(state: State, entity: str, key: str) -> tuple[str, ...]:
    requests = (open_request(Work(state), flow.links, key) for flow in describe(state).flows_about(entity))
    return tuple(each.to for each in requests if each is not None)


def _restored(state: State, row: Mapping[str, Any]) -> tuple[str, ...]:
    work, flows = Work(state), describe(state).flows_about(row["entity"])
    found = {flow.system: work.link(work.record(row["entity"], row["key"]), flow.links).found for flow in flows}
    return tuple(system for system, each in found.items() if each and each.knows_base)


def _preview(side: Mapping[str, Any]) -> dict[str, Any] | None:
    fields = {each["field"]: each["value"] for each in side["results"] if each["field"]}
    return fields if side["value"] == "kept" else None


def known_values(state: State, entity: str, key: Any) -> dict[str, Any]:
    """Return a record's values, together with those that only a database has."""
    work = Work(state)
    record = work.record(entity, str(key))
    values: dict[str, Any] = dict(record.merged.values)
    for flow in describe(state).flows_about(entity):
        values |= work.link(record, flow.links).known
    return values


def answers(question: Mapping[str, Any], sides: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Take a side for the id of each row.  Yield the exceptions first, and then the question with the usual side."""
    usual = max(counts := Counter(sides.values()), key=counts.__getitem__, default="")
    yield from ((id, side) for id, side in sides.items() if side != usual)
    yield from [(question["id"], usual)] * bool(usual)


def side_by_tags(question: Mapping[str, Any]) -> str:
    """Answer a question of the kind `reused`.  A row is new if it has another tag than the record with its id."""
    same, new, *boundaries = question["sides"]
    if not (others := [each["record"] for each in same.get("results", ()) if each["field"] == "tag"]):
        return str(same["system"])
    return str(next((side for side in boundaries if f"({others[0]})" in side["value"]), new)["system"])
