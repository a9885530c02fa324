"""Finds the records whose verdict may have changed although they have not, as an invoice's does with its customer.

Each verdict notes which other records it has consulted.  The same task later follows the change log of those, so no
change falls between the two.  Thus a withdrawal costs as much as the person has rows, and never a scan.
"""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.records import members
from crdtsync.hub.records.merged import Published
from crdtsync.hub.rules.privacy.screen import Level, Name, Screen, Values, Verdict
from crdtsync.hub.spec import QUERY, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.logs.change_log import Change, ChangeLog
from crdtsync.hub.store.logs.cursors import Cursor, PageMissing
from crdtsync.hub.store.state import State

PRIVACY = state.ROOT + "privacy/"  # + digest of a flow or a derived entity/, and one of these:
CONSULTED = "c/"  # + digest of a record/key: the verdict about the key has depended on that record
LEVELS = "l/"  # + key: the `Level` at which the flow has last planned the record
PROGRESS = "progress"  # the digest of the restriction, and a `Cursor` for each entity that is followed

KEYS_AT_ONCE = 500

_decode_progress = codec.decoder(tuple[str, list[Cursor]])


def prefix_of(owner: str) -> str:
    return f"{PRIVACY}{state.digest(owner)[:8]}/"


def owner_of_source(derived: str, entity: str) -> str:
    """In place of a flow's name, for an entity that a query reads."""
    return f"{QUERY}.{derived}/{entity}"


class Dependents:
    """Only one task may use it."""

    def __init__(self, store: State, owner: str, screen: Screen) -> None:
        self._store, self._rows, self._log, self.screen = store, store.rows, ChangeLog(store), screen
        self._prefix, lineage = prefix_of(owner), screen.lineage
        self.followed: dict[str, set[str]] = {}  # by entity, the fields that verdicts can depend on
        for topic in screen.topics:
            for name in lineage.ancestors(topic, screen.entity)[1:]:
                self.followed.setdefault(name, set()).update(lineage.deciding_fields(topic, name))
        self._cursors: list[Cursor] = []
        self._must_sweep = False

    @classmethod
    def of(cls, store: State, route: Route) -> Dependents | None:
        """None unless the flow is restricted."""
        screen = Screen.of(store, route)
        return None if screen is None else cls(store, route.flow.name, screen)

    def begin(self, *, resumes: bool, sweeps_if_new: bool = False) -> None:
        """Call it before the first verdict.  If it `resumes`, it goes on from where it has last stored."""
        stored = self._rows.load(self._prefix + PROGRESS, _decode_progress) if resumes else None
        if stored is not None and stored[0] == self.screen.restriction.digest:
            self._cursors, self._must_sweep = stored[1], False
            return
        self._cursors, self._must_sweep = [self._at_end(name) for name in self.followed], sweeps_if_new
        if resumes and not sweeps_if_new:
            self.store_progress()

    def store_progress(self) -> None:
        self._rows.put(self._prefix + PROGRESS, (self.screen.restriction.digest, self._cursors))

    def _at_end(self, entity: str) -> Cursor:
        return Cursor.at_end(self._log, entity, self._store.clock.time())

    # -- verdicts

    def verdict(self, key: str, values: Values | None = None) -> Verdict:
        """`Screen.verdict`, or without values its `present_verdict`."""
        return self._verdict(key, values, {})

    def _verdict(self, key: str, values: Values | None, consulted: dict[Name, Published]) -> Verdict:
        screen = self.screen
        verdict = screen.present_verdict(key, consulted) if values is None else screen.verdict(key, values, consulted)
        if entries := [self._entries_of(name) + key for name in consulted]:
            rows = zip(entries, self._rows.packed("", entries), strict=True)
            self._rows.put_packed({entry: codec.pack(True) for entry, row in rows if row is None})
        return verdict

    def planned_verdict(self, key: str, record: Published, *, may_be_old: bool = False) -> Verdict:
        """For a flow that is about to deliver a state of a record.  An old one must be allowed now as well."""
        verdict = self.verdict(key, record.values) if record.exists else Verdict()
        if may_be_old and record.exists:
            verdict = max(verdict, self.verdict(key))
        if self.followed:
            self.note_level(key, verdict.level or None)
        return verdict

    def _entries_of(self, name: Name) -> str:
        return f"{self._prefix}{CONSULTED}{state.digest(*name)[:16]}/"

    def level(self, key: str) -> Level | None:
        stored = self._rows.get(self._prefix + LEVELS + key)
        return None if stored is None else Level(stored)

    def note_level(self, key: str, level: Level | None) -> None:
        if level is None and self.level(key) is not None:
            self._rows.delete(self._prefix + LEVELS + key)
        elif level is not None and level != self.level(key):
            self._rows.put(self._prefix + LEVELS + key, int(level))

    # -- following

    @property
    def is_behind(self) -> bool:
        ends = ((cursor, self._log.ends(cursor.entity)) for cursor in self._cursors)
        return self._must_sweep or any(each.backlog(now) or each.positions.keys() - now.keys() for each, now in ends)

    def reconsidered(self) -> Iterator[dict[str, Verdict]]:
        """By key, the present verdicts about the records that may be affected, a few at a time."""
        for index, cursor in enumerate(self._cursors):
            ends, began = self._log.ends(cursor.entity), self._store.clock.time()
            try:
                if cursor.positions.keys() - ends.keys():  # the segment may have grown before it went
                    raise PageMissing
                for unread in cursor.pages(self._log, ends):
                    changes = unread.page.changes()[unread.start :]
                    for key in dict.fromkeys(each.key for each in changes if self._matters(cursor.entity, each)):
                        yield from self._dependents_of((cursor.entity, key))
                    cursor.advance(unread)
                    yield {}
                cursor.committed = began
            except PageMissing:
                self._cursors[index], self._must_sweep = self._at_end(cursor.entity), True
        if self._must_sweep:
            prefix = state.merged_prefix(self.screen.entity)
            for names in chunks(self._store.bucket.keys(prefix), KEYS_AT_ONCE):
                yield {key: self.verdict(key) for key in (name.removeprefix(prefix) for name in names)}
            self._must_sweep = False

    def _matters(self, entity: str, change: Change) -> bool:
        if change.kind != "update" or change.old is None or change.new is None:
            return True
        return not self.followed[entity].isdisjoint([*change.old, *change.new])

    def _dependents_of(self, name: Name) -> Iterator[dict[str, Verdict]]:
        """An entry that no longer holds is removed only after its record was dealt with."""
        prefix = self._entries_of(name)
        for entries in chunks(self._store.bucket.keys(prefix), KEYS_AT_ONCE):
            consulted = {entry.removeprefix(prefix): dict[Name, Published]() for entry in entries}
            yield {key: self._verdict(key, None, found) for key, found in consulted.items()}
            for key in (key for key, found in consulted.items() if name not in found):
                self.screen.present_verdict(key, again := dict[Name, Published]())
                if name not in again:
                    self._rows.delete(prefix + key)


def drop_leftovers(config: HubConfig, store: State) -> None:
    """Remove the rows of the flows and derived entities that are no longer restricted."""
    derived = [name for name, entity in config.entities.items() if entity.restriction]
    owners = [flow.name for flow in config.flows if flow.restriction]
    owners += [owner_of_source(name, source) for name in derived for source in config.entities]
    store.rows.delete_groups(PRIVACY, {prefix_of(owner) for owner in owners})
    members.drop_leftovers(config, store)
