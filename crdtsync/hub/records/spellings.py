"""A system's own spellings of keys, such as 7 for 007.  They are learned from the hub's writes, and never guessed.

The response to a creation shows the spelling.  Its echo can come first, or alone after a crash, so the keys that are
being created are stored before they are sent.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, zip_longest

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.batching import chunks, grouped
from crdtsync.hub.kit.spelling import plain_form
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state

UNANSWERED_MAX = 5000  # creations that are remembered beside those of the present batch
KEYS_IN_A_ROW = 4000  # so many of the longest keys fit into one value of the store


class Spellings:
    """Holds the spellings of one link in one unit of work."""

    def __init__(self, work: Work, route: Route) -> None:
        self._work, self._entity = work, route.flow.entity
        self._any = f"{state.SPELLINGS}{route.places}/"  # the row exists once a spelling was learned
        self._theirs, self._ours, self._creating = self._any + "s/", self._any + "k/", self._any + "new"
        self._is_written, self._reading = route.two_way, route.reading
        self._had_any = self.any

    @property
    def any(self) -> bool:
        return self._is_written and bool(self._work.cached(self._any))

    @property
    def matter(self) -> bool:
        """Whether any key in the system's events may be another's spelling."""
        return self._is_written and (self.any or bool(self._work.cached(self._creating)))

    def key_of(self, spelled: str) -> str:
        """The key that the hub has written, and that the system spells like this."""
        key: str | None = self._work.cached(self._theirs + spelled) if self.any else None
        if key is None or (self._exists(spelled) and not self._exists(key)):
            return spelled
        return key

    def of(self, key: str) -> str:
        """As the system spells a key."""
        return (self._work.cached(self._ours + key) if self.any else None) or key

    def learn(self, key: str, spelled: str) -> None:
        """They are stored before the records, so that no record depends on a spelling that a crash has lost."""
        if spelled != key:
            self._work.early |= {self._any: True, self._theirs + spelled: key, self._ours + key: spelled}
        elif self.of(key) != key:
            self._work.early[self._ours + key] = None

    def learn_from(self, key: str, event: Event) -> None:
        """From the response to a write that has given a row this key."""
        try:
            spelled = self._reading.key(event.data)
        except Invalid:
            return
        if spelled is None or (spelled == key and not self._had_any):
            return
        if spelled == key or (plain_form(spelled) == plain_form(key) and not self._exists(spelled)):
            self.learn(key, spelled)

    def _exists(self, key: str) -> bool:
        return read_merged(self._work.entity(self._entity).row(key)).exists

    # -- creations under way

    def creating(self, keys: list[str]) -> None:
        self._work.early |= self._as_rows([*self._unanswered()[-UNANSWERED_MAX:], *keys])

    def created(self, keys: Iterable[str]) -> None:
        answered = set(keys)
        self._work.late |= self._as_rows([key for key in self._unanswered() if key not in answered])

    def _row_key(self, number: int) -> str:
        return f"{self._creating}{number or ''}"

    def _stored_rows(self) -> list[list[str]]:
        rows: list[list[str]] = []
        while keys := self._work.cached(self._row_key(len(rows))):
            rows.append(keys)
        return rows

    def _unanswered(self) -> list[str]:
        return list(chain.from_iterable(self._stored_rows()))

    def _as_rows(self, keys: list[str]) -> dict[str, list[str] | None]:
        """Return the rows that store these keys in place of the present ones.  None deletes a row."""
        pairs = zip_longest(chunks(keys, KEYS_IN_A_ROW), self._stored_rows())
        return {self._row_key(number): some for number, (some, _) in enumerate(pairs)}

    def guess(self, spelled: Iterable[str]) -> dict[str, str]:
        """For each of these keys that looks like just one that is being created, that one."""
        creating = self._unanswered() if self._is_written else None
        if not creating or not (unknown := set(spelled).difference(creating)):
            return {}
        alike = grouped(set(creating), plain_form)
        return {each: keys[0] for each in unknown if len(keys := alike.get(plain_form(each), [])) == 1}

    def among(self, keys: list[str]) -> list[str]:
        """Those of the keys that are another key's spelling, or have another spelling."""
        if not self.any:
            return []
        theirs, ours = (self._work.state.rows.packed(prefix, keys) for prefix in (self._theirs, self._ours))
        return [key for key, *rows in zip(keys, theirs, ours, strict=True) if any(rows)]
