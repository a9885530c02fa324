"""Finds the withdrawals of consent while a flow waits for its schedule."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.config.routes import Route
from crdtsync.hub.rules.privacy.screen import Level, Screen
from crdtsync.hub.spec import Restriction
from crdtsync.hub.store.logs.change_log import Change, ChangeLog
from crdtsync.hub.store.logs.cursors import Cursor, PageMissing
from crdtsync.hub.store.state import State


class Withdrawals:
    """Follows the change log of each entity whose records can decide about those of one flow."""

    def __init__(self, store: State, route: Route, restriction: Restriction) -> None:
        self._store, self._log, self._lineage = store, ChangeLog(store), route.lineage
        entities = route.lineage.ancestors("consent", route.flow.entity)
        self._screens = {name: Screen(store, route.lineage, name, restriction) for name in entities}
        self._cursors: dict[str, Cursor] = {}

    @classmethod
    def of(cls, store: State, route: Route) -> Withdrawals | None:
        """Return None unless the flow needs consent."""
        screen = Screen.of(store, route)
        return cls(store, route, screen.restriction) if screen and "consent" in screen.topics else None

    def has_news(self, since: float) -> bool:
        """Return whether a record has lost its consent since the last call, and since a time."""
        found = False
        for entity, screen in self._screens.items():
            fields = self._lineage.deciding_fields("consent", entity)
            for change in self._changes(entity, since):
                if not found and change.kind == "update" and (change.new is None or fields & change.new.keys()):
                    found = screen.present_verdict(change.key).level == Level.RECORD
        return found

    def _changes(self, entity: str, since: float) -> Iterator[Change]:
        if (cursor := self._cursors.get(entity)) is not None:
            try:
                for unread in cursor.pages(self._log, self._log.ends(entity)):
                    yield from unread.page.changes()[unread.start :] if unread.page.committed >= since else ()
                    cursor.advance(unread)
                return
            except PageMissing:
                pass
        cursor = Cursor.at_end(self._log, entity, self._store.clock.time())
        yield from (entry.change for entry in self._log.entries(entity, since=since))  # which lists the whole log
        self._cursors[entity] = cursor
