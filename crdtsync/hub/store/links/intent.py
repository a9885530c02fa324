"""Describes a write that the hub has decided on for a system that it also reads."""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Any, TypeVar

from msgspec import Struct

from crdtsync.hub.store.links.edit import EXISTS, IGNORED, NULLS_ONLY, Rules, Snapshot, Time, Version

Values = TypeVar("Values", bound=Mapping[str, Any])
Found = dict[str, list[Any]]  # field -> [the time of the hub's value, then up to two values found in its place]


class Intent(Struct, array_like=True):
    """For a system without an exact log, it is stored before it is sent, and repeated until it is answered."""

    id: str
    values: Snapshot  # with EXISTS if it creates or deletes the record
    times: dict[str, Time]  # of the edits that the values come from
    known: Snapshot  # what the system had
    since: Version  # the system's version before the write
    failed: bool = False  # an attempt went unanswered
    restored: list[str] = []  # fields in which it writes the system's own last edit back
    found: Found = {}  # by the last two repeats that the system refused
    # Fields that a repeat leaves alone because the system has certainly edited them, with the version that showed it.
    yielded: dict[str, Version] = {}

    @property
    def creates(self) -> bool:
        return self.values.get(EXISTS) is True

    @property
    def deletes(self) -> bool:
        return self.values.get(EXISTS) is False

    @property
    def until(self) -> dict[str, Version]:
        """Return the last version in which a field can have been written.  A creation may write all again."""
        return {} if self.creates else self.yielded

    def adds_to(self, rules: Rules, name: str) -> bool:
        """Return whether a database gets this field as an increment, which is its value less the known one."""
        is_counter = rules.policies.get(name) == "sum" and self.values.get(name) is not None
        return is_counter and name in self.known and EXISTS not in self.values

    def sent(self, values: Values) -> Values | Snapshot:
        """Return those of the values whose fields the next attempt changes in a record that exists."""
        return {name: value for name, value in values.items() if name not in self.yielded} if self.yielded else values

    def amend(self, name: str, value: Any, time: Time) -> None:
        """Take it that the write has carried this value too, from an edit of that time."""
        self.values[name], self.times[name] = value, time

    def pass_obstacles(self, obstacles: Snapshot, version: Version, foreign: Container[str]) -> None:
        """Let the next repeat overwrite texts, to learn the system's form of its own.  Any other value is an edit."""
        self.known |= obstacles
        self.yielded |= dict.fromkeys(sorted(obstacles.keys() - _possible_forms(obstacles, foreign)), version)

    def note_refusal(self, state: Snapshot) -> None:
        """After a refused repeat, note the values in `state` that may have replaced those of an earlier attempt."""
        for name in self.known.keys() & state.keys():
            if state[name] not in (self.known[name], self.values[name]):
                _, *earlier = self.found.get(name, [None])
                self.found[name] = [self.times[name], *earlier[-1:], state[name]]

    def obstacles(self, state: Snapshot, rules: Rules, foreign: Container[str]) -> Snapshot:
        """Return the values that made a repeat stale, if the record may hold the stored form of an earlier attempt."""
        known = self.sent(self.known)
        differing = {name: state[name] for name in known if name in state and state[name] != self.values[name]}
        if not _possible_forms(differing, foreign):
            return {}
        return {
            name: value
            for name, value in differing.items()
            # An old stock level is never forced on a system.
            if value != self.known[name] and rules.policies.get(name) not in ("ledger", IGNORED, NULLS_ONLY)
        }


def _possible_forms(values: Snapshot, foreign: Container[str]) -> set[str]:
    """Return the fields whose values may be the system's forms of other texts.  The `foreign` ones are not."""
    return {name for name, value in values.items() if isinstance(value, str) and name not in foreign}


class StampedWrite(Struct, array_like=True):
    """Holds an unanswered write to a row in which a trigger sets fields.  See `stages/outbound/stamps.py`."""

    planned: Snapshot  # those fields as the write should leave them
    before: dict[str, list[Any]]  # by field, the values that the system may have had without it
    time: Time  # of the latest edit that it delivers
    planned_at: float


class Creations(Intent):
    """All writes of a batch that create settled records share this intent.  Its values have only EXISTS."""

    rows: dict[str, bytes] = {}  # by key, as they were planned; see `outbound.settled.own_intent`
    # The rows of the records that have only a shared link to the system, and have not changed since the plan.
    shared: dict[str, bytes] = {}
