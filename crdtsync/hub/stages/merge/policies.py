"""Merge policies: a field's value as a function of each system's last edit."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Field
from crdtsync.hub.store.links.edit import INITIAL, NEVER, ordered, total

RESOLUTION = "resolution"  # the link of a person's choice
UNDO = "undo"  # in the change log, the system of the changes that an undo makes


class Candidate(NamedTuple):
    """A system's last edit of a field.  A Python policy gets a list of these, oldest first, and returns the value."""

    system: str
    link: str
    time: float  # seconds since 1970; 0 for a value that a backfill found
    value: Any
    old: Any
    after: float


Policy = Callable[[list[Candidate]], Candidate]


def is_plain(field: Field) -> bool:
    """Whether a field with only one edit simply has that edit's value."""
    return field.merge in ("lww", "rank") and field.review_above is None


class Policies:
    """The policy of each field of an entity.  A field that is not listed has the default."""

    def __init__(self, fields: Mapping[str, Field]) -> None:
        self._fields, self._default = fields, Field()
        self._policies = {name: policy_of(field) for name, field in fields.items()}

    def field(self, name: str) -> Field:
        return self._fields.get(name, self._default)

    def choose(self, name: str, candidates: list[Candidate]) -> Candidate:
        """Raises whatever a policy of the user's raises."""
        return self._policies.get(name, _last)(candidates)


def policy_of(field: Field) -> Policy:
    """The winner among candidates that are sorted oldest first.  A computed value is attributed to the last one."""
    if field.merge == "rank":
        ranks = {system: -place for place, system in enumerate(field.order)}
        return lambda candidates: max(reversed(candidates), key=lambda one: ranks.get(one.system, -len(ranks)))
    if field.merge in BUILT_IN:
        return BUILT_IN[field.merge]
    call = expressions.function(field.merge)

    def custom(candidates: list[Candidate]) -> Candidate:
        value = call(list(candidates))
        return next((one for one in reversed(candidates) if one.value == value), candidates[-1])._replace(value=value)

    return custom


def _last(candidates: list[Candidate]) -> Candidate:
    return candidates[-1]


def _first(candidates: list[Candidate]) -> Candidate:
    chosen = [one for one in candidates if one.link == RESOLUTION]
    valued = chosen or [one for one in candidates if one.value is not None] or candidates
    earliest = min(one.time for one in valued)
    return [one for one in valued if one.time == earliest][-1]


def _extreme(pick: Callable[..., Candidate]) -> Policy:
    def extreme(candidates: list[Candidate]) -> Candidate:
        valued = [one for one in candidates if one.value is not None]
        return pick(valued, key=lambda one: one.value) if valued else candidates[-1]

    return extreme


def _sum(candidates: list[Candidate]) -> Candidate:
    return candidates[-1]._replace(value=total([one.value for one in candidates]))


def _union(candidates: list[Candidate]) -> Candidate:
    """Each element follows the last system that added or removed it; at the same time, adding wins."""
    latest: dict[Any, list[Any]] = {}
    for one in candidates:
        for element, change in one.value.items():
            latest[element] = max(change, latest.get(element, change))
    return candidates[-1]._replace(value=ordered(element for element, (_, present) in latest.items() if present))


BUILT_IN: dict[str, Policy] = {
    "lww": _last, "manual": _last, "ledger": _last, "fww": _first, "max": _extreme(max), "min": _extreme(min),
    "sum": _sum, "union": _union,
}  # fmt: skip


def replaces_rivals_null(candidates: list[Candidate]) -> bool:
    """Whether the last edit was made in a system that already had the null which the edit before it has set.

    The hub had no reason to write that null there, so the edit only seems to be concurrent.
    """
    rival, last = candidates[-2:]
    return rival.value is None and last.old is None and last.after > NEVER


def disagree(candidates: list[Candidate], winner: Candidate) -> bool:
    """Whether the last edit is in conflict: it lost, or it replaces a value that its author had not seen."""
    last = candidates[-1]
    if winner.value != last.value:
        return True
    if last.time == INITIAL:
        return any(one.value != last.value for one in candidates)
    rival = candidates[-2]
    return rival.time > last.after and rival.value != last.value and (last.old is None or rival.value != last.old)
