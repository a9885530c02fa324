"""Finds the rows that take a unique value which another row gives up in the same transaction.

They are written as one set, since one by one they would be in each other's way.  It only saves refusals, which are
slow: a row that it misses is refused first, and then joins the set.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Set

from crdtsync.hub.store.logs.change_log import LogPage


def frees_values(pages: Iterable[LogPage], fields: Set[str]) -> bool:
    """Return whether a row gives up a value of these fields, to which another table could refer."""
    updates = (change for page in (pages if fields else ()) for change in page.changes() if change.kind == "update")
    return any(change.old is None or not fields.isdisjoint(change.old) for change in updates)


def contested_keys(pages: Iterable[LogPage], fields: Set[str]) -> set[str]:
    """`fields` are those in the table's unique keys."""
    givers: dict[tuple[str, str], set[str]] = defaultdict(set)
    takers: list[tuple[str, tuple[str, str]]] = []
    for page in pages if fields else ():
        for change in page.changes():
            old, new = change.old or {}, change.new or {}
            for name in fields & new.keys():
                if change.kind == "update" and old.get(name) is not None:
                    givers[name, repr(old[name])].add(change.key)
                takers.append((change.key, (name, repr(new[name]))))
    return {key for key, value in takers if value in givers and givers[value] != {key}}
