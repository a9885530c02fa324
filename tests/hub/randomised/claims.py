"""Keeps the writers apart, so that the right result never depends on timing.

A site *changes* some things and *needs* others to stay as they are.  Until the databases next agree, no other site may
change or need what it has changed, or change what it needs.  A thing is a tuple, such as ("row", table, tag).
"""

from collections import defaultdict
from dataclasses import dataclass, field

from tests.hub.randomised.statements import Insert, Update


@dataclass
class Claim:
    changes: set = field(default_factory=set)
    needs: set = field(default_factory=set)


class Claims:
    def __init__(self):
        self._by_site = defaultdict(Claim)
        self.unsynced = set()  # the names of the tables that are out of the hub's file
        self._reserved = {}  # by thing, the only site that may use it from now on

    def allow(self, site, claim):
        return all(self._reserved.get(thing, site) is site for thing in claim.needs) and all(
            other.changes.isdisjoint(claim.changes)
            and other.changes.isdisjoint(claim.needs)
            and other.needs.isdisjoint(claim.changes)
            for holder, other in self._by_site.items()
            if holder is not site
        )

    def may_use(self, site, thing):
        return self.allow(site, Claim(needs={thing}))

    def take(self, site, claim):
        self._by_site[site].changes |= claim.changes
        self._by_site[site].needs |= claim.needs
        if any(("table", name) in claim.needs for name in self.unsynced):
            # The other sites do not get this change, so the deletion of a parent would have another effect there.
            self._by_site[None].needs |= {thing for thing in claim.needs if thing[0] == "value"}

    def reserve(self, site, things):
        """Keep the other sites from any further use.  What they have done with the things may still be under way."""
        self._reserved |= dict.fromkeys(things, site)

    def users_of(self, thing):
        return [site for site, claim in self._by_site.items() if thing in claim.needs]

    def is_changed(self, thing):
        return any(thing in claim.changes for claim in self._by_site.values())

    def rename(self, old, new):
        """Follow the rename of a table or a column.  No two of those share a name that can change."""

        def renamed(thing):
            return tuple(map(renamed, thing)) if isinstance(thing, tuple) else new if thing == old else thing

        self._reserved = {renamed(thing): site for thing, site in self._reserved.items()}
        for claim in self._by_site.values():
            claim.changes, claim.needs = set(map(renamed, claim.changes)), set(map(renamed, claim.needs))

    def release(self):
        self._by_site.clear()
        self._reserved.clear()


def claim_of(statement, changes, schema):
    """Return the claim of a statement.  `changes` has (table, tag, old row, new row) for each row that it has changed.

    What the statement names counts too: an update that changes nothing in the oracle may change something in a
    database that is behind.
    """
    table = statement.table
    claim = Claim(needs={("table", table.name), *(("column", table.name, name) for name in statement.columns)})
    if isinstance(statement, Insert):
        claim.needs.add(("defaults", table.name))
    for tag in statement.tags:
        _add_row(claim, table, tag, statement.columns if isinstance(statement, Update) else None)
    for each, tag, old, new in changes:
        changed = [name for name in new if old[name] != new[name]] if old and new else None
        claim.needs.add(("table", each.name))
        _add_row(claim, each, tag, changed)
        for row in filter(None, (old, new)):
            _add_values(claim, each, row, row if changed is None else changed, schema)
    return claim


def _add_row(claim, table, tag, columns):
    """Without `columns`, the row comes or goes."""
    if columns is None or not table.key or set(columns) & set(table.key):
        claim.changes.add(("row", table.name, tag))
        return
    together = set(columns).union(*(group for group in table.groups if set(group) & set(columns)))
    claim.needs.add(("row", table.name, tag))
    claim.changes |= {("field", table.name, tag, name) for name in together}


def _add_values(claim, table, row, changed, schema):
    def values(names):
        """A database may take texts for equal that differ in case."""
        return tuple(str(row[name]).casefold() for name in names)

    def counts(names):
        return any(name in changed for name in names) and all(row[name] is not None for name in names)

    claim.changes |= {("value", table.name, names, values(names)) for names in table.rules if counts(names)}
    for each in table.references:
        if counts(each.columns):
            claim.needs.add(("value", each.parent, schema[each.parent].key, values(each.columns)))
            claim.needs.update(("column", table.name, name) for name in each.columns)
