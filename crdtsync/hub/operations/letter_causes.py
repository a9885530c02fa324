"""Makes one alert for each cause among the dead letters, which names a record and the reason.

Two letters have the same cause if they are of one flow, and their reasons differ only in values and numbers.  One
refused row leaves letters in several flows: in each system that refuses it, for the row that it clashes with, and for
the rows that refer to it.  Those causes follow from the oldest one, and share its alert.
"""

from __future__ import annotations

import re
import zlib
from collections import defaultdict
from collections.abc import Container, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any
from urllib.parse import quote

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.masking import MASK, without_record, without_values, without_words
from crdtsync.hub.kit.spelling import joined_key
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.health import about_flows
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.operations.relations import Relations
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.rules.privacy.joins import KEY, row_of
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import State, short_digest
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert

CAUSES_MAX = 10  # of one flow.  The later ones share an alert
# It finds masks and the words with a digit.  Its group is an HTTP status, which belongs to the cause.
VARYING = re.compile(r"(answered \d{3}|returned \d{3})|(?<![\w-])[\w-]*\d(?:[.,]?[\w-])*|\*\*\*")
PLAIN_KEY = re.compile(r"[\w.~/-]{1,80}")
GENERATED_KEY = re.compile(r"(?:\w+-)?[1-9]\d{0,7}|[0-9a-f-]{32,36}")


@dataclass(eq=False)
class _Cause:
    first: Row  # its oldest letter
    pattern: str  # a digest of the reason without its values
    count: int = 0
    keys: set[str] = field(default_factory=set)  # of its records

    @property
    def age(self) -> tuple[float, str]:
        return self.first["time"], self.first["id"]

    @property
    def is_refusal(self) -> bool:
        return self.first["kind"] == "delivery" and "saga" not in self.first


class LetterCauses:
    def __init__(self, store: State, hub: Description) -> None:
        self._store, self._hub = store, hub
        self._causes: dict[tuple[str, str, str], dict[str, _Cause]] = defaultdict(dict)  # by system, flow and kind

    def add(self, letter: Row) -> None:
        hides_key = not any(map(str.isdigit, letter["key"]))  # the others go with the numbers
        pattern = VARYING.sub(lambda found: found[1] or "", _masked(letter, hides_key=hides_key, keeps_answer=True))
        causes, digest = self._causes[letter["system"], letter["flow"], letter["kind"]], short_digest(pattern)
        cause = causes.setdefault(digest, _Cause(letter, digest))
        cause.first, cause.count = min(cause.first, letter, key=lambda each: each["time"]), cause.count + 1
        cause.keys.add(letter["key"])

    def degrade(self, flows: list[Row]) -> None:
        """Add each cause to the reasons for which its flow's row in the status is degraded."""
        for cause in self._all:
            name, kind = cause.first["flow"], cause.first["kind"]
            directions = {"event": ["in"], "delivery": ["out"]}.get(kind, ["in", "out"])
            if row := next((each for each in flows if each["name"] == name and each["direction"] in directions), None):
                row["degraded"].append(self._text(cause, cause.count))

    def warnings(self, disputed: Container[tuple[str, str]]) -> Iterator[Alert]:
        """`disputed` has the entity and key of the records whose conflict has a warning, which covers their letters."""
        for origin, causes in grouped(self._all, self._origin).items():
            curable = (cause for cause in causes if cause.first.get("curable"))
            if not any(record in disputed for cause in curable for record in self._records_behind(cause)):
                yield self._alert(origin, causes)

    def explains(self, drift: Row) -> bool:
        """Return whether the drift of a flow's row in the status is no more than the records that were refused."""
        keys = {key for cause in self._refusals.get(drift["entity"], ()) for key in cause.keys}
        count, example = drift["verification"]["drift"], drift["verification"]["detail"]
        return count <= len(keys) and any(example.startswith(f"{drift['entity']}:{key} ") for key in keys)

    @cached_property
    def _all(self) -> list[_Cause]:
        """The causes, oldest first.  All letters have been added by then."""
        return sorted((each for some in self._causes.values() for each in _bounded(some)), key=lambda each: each.age)

    @cached_property
    def _refusals(self) -> dict[str, list[_Cause]]:
        return grouped((cause for cause in self._all if cause.is_refusal), lambda cause: cause.first["entity"])

    @cached_property
    def _relations(self) -> Relations:
        return Relations(self._store, self._hub)

    def _origin(self, cause: _Cause) -> _Cause:
        """Return the cause from which this one follows.  Of rows that refer to each other, that is the oldest."""
        chain = [cause]
        while (earlier := self._cause_behind(chain[-1])) is not None:
            if earlier in chain:
                return min(chain[chain.index(earlier) :], key=lambda each: each.age)
            chain.append(earlier)
        return chain[-1]

    def _cause_behind(self, cause: _Cause) -> _Cause | None:
        if not cause.is_refusal:
            return None
        for entity, key in self._parents(cause):
            if parent := next((each for each in self._refusals.get(entity, ()) if key in each.keys), None):
                return parent
        older = (each for each in self._refusals[cause.first["entity"]] if each.age < cause.age)
        return next((each for each in older if self._are_alike(each, cause)), None)

    def _are_alike(self, older: _Cause, cause: _Cause) -> bool:
        """Two kinds of database word the same clash differently, so between those any two curable reasons count."""
        types = {self._hub.systems.get(each.first["system"], {}).get("type") for each in (older, cause)}
        are_clashes = len(types) > 1 and older.first.get("curable") and cause.first.get("curable")
        return bool(cause.first["key"] in older.keys or cause.pattern == older.pattern or are_clashes)

    def _records_behind(self, cause: _Cause) -> list[tuple[str, str]]:
        return [(cause.first["entity"], cause.first["key"]), *self._parents(cause)]

    def _parents(self, cause: _Cause) -> Iterator[tuple[str, str]]:
        """Yield the entity and key of the records that the first letter refers to, if it may lack one of them."""
        letter = cause.first
        if not (letter.get("curable") and isinstance(letter["payload"], dict)):
            return
        row = row_of(self._relations.key_fields(letter["entity"]), letter["key"], letter["payload"])
        for join in (join for join in self._relations.joins if join.child == letter["entity"]):
            refers_to_key = join.referenced in ((KEY,), tuple(self._relations.key_fields(join.parent)))
            if refers_to_key and (values := join.values_in(row)):
                yield join.parent, joined_key(values)

    def _described(self, letter: Row) -> tuple[str, str]:
        """Return a letter's record and its reason, without the values that may be personal."""
        entity = self._hub.entities.get(letter["entity"])
        # A saga's letter lacks the values that its service may quote.
        is_personal = entity is None or entity.has_personal_fields or bool(entity.saga_of)
        shows_key = shown_key(self._hub, letter["entity"], letter["key"]) != MASK
        record = f"{letter['entity']}:{letter['key'] if shows_key else MASK}" if letter["key"] else "a change"
        return record, _masked(letter, hides_key=not shows_key, keeps_answer=not is_personal)

    def _text(self, cause: _Cause, count: int) -> str:
        if cause.first["kind"] == "report":
            return f"{cause.first['reason']} Reports: {count:,}. See: crdtsync hub dlq list --kind report"
        record, reason = self._described(cause.first)
        return f"Dead letters: {count:,}. The first is about {record}: {reason}"

    def _alert(self, origin: _Cause, causes: list[_Cause]) -> Alert:
        letter, count = origin.first, sum(cause.count for cause in causes)
        system, flow, (record, reason) = letter["system"], letter["flow"], self._described(letter)
        outward = f"{flow or system}, {record} (letter {letter['id']}, of {count:,} alike): "
        outward += without_record(reason, self._known_values(letter))
        text, flows = self._text(origin, count), {cause.first["flow"] for cause in causes}
        text = about_flows(flow, len(flows) - 1, text) if flow else text
        kind = alerts.REPORTS if letter["kind"] == "report" else alerts.DEAD_LETTERS
        return kind.alert(text, system, f"{flow}/{letter['kind']}/{origin.pattern}", flow=flow, outward=outward)

    def _known_values(self, letter: Row) -> list[Any]:
        """Return the values of a letter's record and of its event, which its reason may quote without quotes."""
        entity, values = self._hub.entities.get(letter["entity"]), []
        if entity is not None and letter["key"] and not entity.saga_of:
            values += [each.values for each in load_published(self._store, letter["entity"], [letter["key"]])]
        if letter["kind"] == "event" and isinstance(letter["payload"], list):
            with suppress(TypeError, ValueError, zlib.error):  # another version has written it
                values.append(queues.unpack_event(letter["payload"][0]).data)
        return values


def shown_key(hub: Description, entity: str, key: str) -> str:
    """Return a record's key for a notification, or a mask if it may say who a person is."""
    spec = hub.entities.get(entity)
    spec = hub.entities.get(spec.saga_of) if spec and spec.saga_of else spec
    return key if (GENERATED_KEY if spec is None or spec.has_personal_fields else PLAIN_KEY).fullmatch(key) else MASK


def _masked(letter: Row, *, hides_key: bool, keeps_answer: bool) -> str:
    has_values = letter["kind"] == "delivery" and not letter["flow"].endswith(".calls")
    text = without_values(letter["reason"], letter["payload"] if has_values else None, keeps_answer=keeps_answer)
    return without_words(text, [letter["key"], quote(letter["key"], safe="")]) if hides_key else text


def _bounded(causes: dict[str, _Cause]) -> Iterator[_Cause]:
    by_age = sorted(causes.values(), key=lambda cause: cause.age)
    yield from by_age[:CAUSES_MAX]
    if later := by_age[CAUSES_MAX:]:
        keys = {key for cause in later for key in cause.keys}
        yield _Cause(later[0].first, "later", sum(cause.count for cause in later), keys)
