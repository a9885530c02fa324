"""Reads the application's triggers, and guards them."""

from __future__ import annotations

from collections.abc import Callable, Collection

from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sql.tokens import find, tokens
from crdtsync.hub.connectors.sql.trigger_bodies import body_of
from crdtsync.hub.connectors.sql.trigger_checks import condition_of
from crdtsync.hub.connectors.sqlite import guards
from crdtsync.hub.connectors.sqlite.database import Database, Transaction
from crdtsync.hub.kit.triggers import Trigger, Triggers

ALL = "SELECT name, lower(tbl_name), sql FROM sqlite_master WHERE type = 'trigger' AND name NOT GLOB 'crdtsync_*'"


class SQLiteTriggers(Triggers):
    """A file that the hub has not created yet has none."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def version(self) -> object:
        if not self._database.path.is_file():
            return None
        with self._database.reading() as db:
            return self._database.path.stat().st_ino, db.one("PRAGMA schema_version")

    def read(self, resources: Collection[str]) -> list[Trigger]:
        if not self._database.path.is_file():
            return []
        with self._database.reading() as db:
            rows = db.rows(f"{ALL} ORDER BY rowid")
        names = {resource.lower(): resource for resource in resources}
        return [_trigger(name, table, definition, names) for name, table, definition in rows]

    def set_guard(self, trigger: Trigger, *, is_wanted: bool) -> None:
        with self._database.writing() as db:
            if is_wanted:
                db.execute(guards.CREATE_TABLE)
            replace_trigger(db, trigger.name, guards.guarded if is_wanted else guards.unguarded)


def replace_trigger(db: Transaction, name: str, change: Callable[[str], str]) -> None:
    """The triggers of a table fire in an order that depends on their age, so the later ones are renewed too."""
    query = "SELECT rowid, lower(tbl_name), sql FROM sqlite_master WHERE type = 'trigger' AND name = ?"
    for place, table, definition in db.rows(query, name):
        later = db.rows(f"{ALL} AND lower(tbl_name) = ? AND rowid > ? ORDER BY rowid", table, place)
        for each, _, statement in [(name, table, change(definition)), *later]:
            db.execute(f"DROP TRIGGER {quote(each)}")
            db.execute(statement)


def _trigger(name: str, table: str, definition: str, resources: dict[str, str]) -> Trigger:
    found = tokens(plain := guards.unguarded(definition), guards.LEXICON)
    start = guards.body_start(found)
    body = body_of(found[start:])
    return Trigger(
        name,
        resources.get(table, table),
        frozenset([found[find(found, "INSERT", "UPDATE", "DELETE") or 0].word]),
        changes=body.table_changes(lambda written: [resources.get(written[1], written[1])]),
        is_guarded=plain != definition,
        address=table,
        check=body.check("sqlite", condition_of(found[:start])),
    )
