"""The part of a plan that is the same in every kind of database.  Each connector's `planning.py` adds the rest."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from crdtsync.hub.connectors.sql.ddl import name_of
from crdtsync.hub.kit.hub_objects import HubObject
from crdtsync.hub.kit.prospects import Change, Prospect

AT_FIRST_WRITE = "at the hub's first write"


def missing(objects: Iterable[HubObject], exists: Callable[[str], object], detail: str = "") -> Iterator[Change]:
    """Yield the creation of each of the hub's own tables and views that the database lacks."""
    return (Change("create", each.kind, each.name, detail) for each in objects if not exists(each.name))


def of_rules(prospect: Prospect, *stamp_kinds: str) -> Iterator[Change]:
    """Yield the indexes of the copies that are not exact, and the objects that set their time stamps.

    `stamp_kinds` are the kinds of object that the database needs for one time stamp.  They all have the rule's name.
    """
    for resource, table in prospect.tables.items():
        for rule in table.rules:
            kinds = {"stamp": stamp_kinds, "index": ("index",), "unique index": ("index",)}.get(rule.kind, ())
            yield from (Change("create", kind, name_of(rule, table.definition), f"for {resource}") for kind in kinds)
