"""Makes one alert for each cause among the dead letters, which names a record and the reason.

Two letters have the same cause if they are of one flow, and their reasons differ only in values and numbers.
"""

from __future__ import annotations

import re
import zlib
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from crdtsync.hub.kit.masking import MASK, without_record, without_values, without_words
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import State, short_digest
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert

CAUSES_MAX = 10  # of one flow.  The later ones share an alert
# It finds masks and the words with a digit.  Its group is an HTTP status, which belongs to the cause.
VARYING = re.compile(r"(answered \d{3}|returned \d{3})|(?<![\w-])[\w-]*\d(?:[.,]?[\w-])*|\*\*\*")
PLAIN_KEY = re.compile(r"[\w.~/-]{1,80}")
GENERATED_KEY = re.compile(r"(?:\w+-)?[1-9]\d{0,7}|[0-9a-f-]{32,36}")


@dataclass
class _Cause:
    first: Row  # its oldest letter
    count: int = 0


class LetterCauses:
    def __init__(self, store: State, hub: Description) -> None:
        self._store, self._hub = store, hub
        self._causes: dict[tuple[str, str, str], dict[str, _Cause]] = defaultdict(dict)  # by system, flow and kind

    def add(self, letter: Row) -> None:
        hides_key = not any(map(str.isdigit, letter["key"]))  # the others go with the numbers
        pattern = VARYING.sub(lambda found: found[1] or "", _masked(letter, hides_key=hides_key, keeps_answer=True))
        causes = self._causes[letter["system"], letter["flow"], letter["kind"]]
        cause = causes.setdefault(short_digest(pattern), _Cause(letter))
        cause.first, cause.count = min(cause.first, letter, key=lambda each: each["time"]), cause.count + 1

    def degrade(self, flows: list[Row]) -> list[Alert]:
        """Add the alerts to the rows of their flows in the status, and return those that belong to no row."""
        others: list[Alert] = []
        for (system, flow, kind), causes in self._causes.items():
            directions = {"event": ["in"], "delivery": ["out"]}.get(kind, ["in", "out"])
            row = next((each for each in flows if each["name"] == flow and each["direction"] in directions), None)
            found = (self._alert(system, f"{flow}/{kind}/{name}", cause) for name, cause in _bounded(causes))
            (others if row is None else row["degraded"]).extend(found)
        return others

    def _alert(self, system: str, subject: str, cause: _Cause) -> Alert:
        letter, entity = cause.first, self._hub.entities.get(cause.first["entity"])
        # A saga's letter lacks the values that its service may quote.
        is_personal = entity is None or entity.has_personal_fields or bool(entity.saga_of)
        shows_key = shown_key(self._hub, letter["entity"], letter["key"]) != MASK
        reason = _masked(letter, hides_key=not shows_key, keeps_answer=not is_personal)
        record = f"{letter['entity']}:{letter['key'] if shows_key else MASK}" if letter["key"] else "a change"
        outward = f"{letter['flow'] or system}, {record} (letter {letter['id']}, of {cause.count:,} alike): "
        outward += without_record(reason, self._known_values(letter))
        if letter["kind"] == "report":
            text = f"{letter['reason']} Reports: {cause.count:,}. See: crdtsync hub dlq list --kind report"
            return alerts.REPORTS.alert(text, system, subject, outward=outward)
        text = f"Dead letters: {cause.count:,}. The first is about {record}: {reason}"
        return alerts.DEAD_LETTERS.alert(text, system, subject, outward=outward)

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


def _bounded(causes: dict[str, _Cause]) -> Iterator[tuple[str, _Cause]]:
    by_age = sorted(causes.items(), key=lambda item: item[1].first["time"])
    yield from by_age[:CAUSES_MAX]
    if later := [cause for _, cause in by_age[CAUSES_MAX:]]:
        yield "later", _Cause(later[0].first, sum(cause.count for cause in later))
