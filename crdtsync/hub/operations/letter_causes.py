"""Makes one alert for each cause among the dead letters, which names a record and the reason.

Two letters have the same cause if they are of one flow, and their reasons differ only in values and numbers.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from urllib.parse import quote

from crdtsync.hub.kit.masking import MASK, without_values, without_words
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.store.state import short_digest
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert

CAUSES_MAX = 10  # of one flow.  The later ones share an alert
VARYING = re.compile(
    r"(answered \d{3}|returned \d{3})|(?<![\w-])[\w-]*\d(?:[.,]?[\w-])*|\*\*\*"
)  # but for an HTTP status
PLAIN_KEY = re.compile(r"[\w.~/-]{1,80}")
GENERATED_KEY = re.compile(r"(?:\w+-)?[1-9]\d{0,7}|[0-9a-f-]{32,36}")


@dataclass
class _Cause:
    first: Row  # its oldest letter
    count: int = 0


class LetterCauses:
    def __init__(self, hub: Description) -> None:
        self._hub = hub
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
        outward = f"{letter['flow'] or system}, {record} (letter {letter['id']}, of {cause.count:,} alike): {reason}"
        if letter["kind"] == "report":
            text = f"{letter['reason']} Reports: {cause.count:,}. See: crdtsync hub dlq list --kind report"
            return alerts.REPORTS.alert(text, system, subject, outward=outward)
        text = f"Dead letters: {cause.count:,}. The first is about {record}: {reason}"
        return alerts.DEAD_LETTERS.alert(text, system, subject, outward=outward)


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
