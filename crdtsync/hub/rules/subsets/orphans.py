"""Says whether a row without a parent has left the site that has entered it, to which it would otherwise belong.

It has if the site no longer has it.  But the row may also have moved to another subset and lost its parent there before
the graph saw either.  The links still show its last parent.  So a row has left too if that parent was not the site's,
and another system has given the row a value that the site lacks.
"""

from __future__ import annotations

from typing import Any

from crdtsync.hub.kit.spelling import joined_key
from crdtsync.hub.records.stored import load_link, read_merged
from crdtsync.hub.rules.privacy.joins import KEY, Join, key_fields, row_of
from crdtsync.hub.rules.subsets.graph import Name
from crdtsync.hub.rules.subsets.rows import matches
from crdtsync.hub.rules.subsets.shape import Shape
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs.site_renames import position
from crdtsync.hub.store.state import State


class _Record:
    """A record, as far as it concerns one site."""

    def __init__(self, store: State, config: HubConfig, site: str, name: Name) -> None:
        self._store, self._site, self._name = store, site, name
        entity, self._key = name
        self._flows = config.flows_about(entity)
        self._merged = read_merged(store.rows.packed(state.merged_prefix(entity), [self._key])[0])
        self.is_known, self.exists = bool(self._merged.version), self._merged.exists
        self.links = self._links_of(site)

    def _links_of(self, system: str) -> list[Link]:
        return [self._link(name) for name in dict.fromkeys(flow.link for flow in self._flows if flow.system == system)]

    def _link(self, name: str) -> Link:
        stand_in = self._merged.stand_ins.get(state.link_prefix(self._name[0], name))
        if stand_in is None or stand_in.notice <= position(self._store, stand_in.system):
            return load_link(self._store, *self._name, name)
        return Link() if stand_in.link is None else Link.unpack(stand_in.link)

    def lacked_values(self) -> dict[str, Any]:
        """Return the values from other systems that the site does not have."""
        values, winners = self._merged.values, self._merged.winners
        of_others = (name for name in values.keys() & winners if winners[name].system != self._site)
        return {name: values[name] for name in of_others if not any(e.has(name, values[name]) for e in self.links)}

    def last_row(self) -> dict[str, Any]:
        """Return the row as it was before others emptied fields that the site still has."""
        values, winners = dict(self._merged.values), self._merged.winners
        for name in (name for name, value in self.lacked_values().items() if value is None):
            for link in (each for each in self._links_of(winners[name].system) if name in each.edits):
                values[name] = link.edits[name].old
        return dict(row_of(key_fields(self._flows), self._key, values))


class Orphans:
    def __init__(self, store: State, config: HubConfig, shape: Shape, site: str) -> None:
        self._store, self._config, self._shape, self._site = store, config, shape, site

    def has_left(self, name: Name) -> bool:
        record = _Record(self._store, self._config, self._site, name)
        if any(link.known and not (link.may_exist or link.has_missed_row) for link in record.links):
            return True
        lacks_value = any(value is not None for value in record.lacked_values().values())
        return lacks_value and self._was_own(name, ()) is False

    def _was_own(self, name: Name, children: tuple[Name, ...]) -> bool | None:
        """Return whether the last state of a row was the site's.  None if there has been no such row."""
        record, rule = _Record(self._store, self._config, self._site, name), self._shape.rules[name[0]]
        if not record.is_known or name in children:
            return None
        was_there = any(link.known and not link.is_removed for link in record.links)
        if not record.exists:  # no values are kept of it
            return was_there
        row = record.last_row()
        if rule.fields:
            return matches(rule, row)
        joins = filter(self._shape.follows, self._shape.joins[name[0]])
        parents = {self._was_parent_own(join, row, (*children, name)) for join in joins} - {None}
        return any(parents) if parents else was_there or not children

    def _was_parent_own(self, join: Join, row: dict[str, Any], children: tuple[Name, ...]) -> bool | None:
        """The store finds a parent only by its key, so one that is named by other columns may have been anybody's."""
        if (values := join.values_in(row)) is None:
            return None
        if join.referenced not in ((KEY,), tuple(key_fields(self._config.flows_about(join.parent)))):
            return False
        return self._was_own((join.parent, joined_key(values)), children)
