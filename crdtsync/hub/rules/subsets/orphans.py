"""Says whether a row without a parent has left the site that has entered it, to which it would otherwise belong.

It has if the site no longer has it.  But the row may also have moved to another subset and lost its parent there before
the graph saw either.  The links still show its last parent.  So a row has left too if that parent was not the site's,
and another system has given the row a value that the site lacks.

A deleted parent has no values.  It is judged by the site's own row of it, unless another system has since updated a
field that decides whose it is.  By the time that the site gets the deletion, the graph has drawn its conclusions.

An erased parent has neither values nor links to judge by, so it names the sites whose own it was.  At any other site
its children leave at once, since nothing would show later that they had moved.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Any

from crdtsync.hub.kit.spelling import joined_key
from crdtsync.hub.records.stored import load_link, read_merged
from crdtsync.hub.rules.privacy.joins import KEY, Join, Row, Texts, key_fields, row_of, texts
from crdtsync.hub.rules.subsets.graph import Graph, Name
from crdtsync.hub.rules.subsets.rows import RowReader, matches
from crdtsync.hub.rules.subsets.shape import Shape
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import INITIAL, fields_of
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.logs.site_renames import position
from crdtsync.hub.store.state import State

ANY_CHILD: Name = ("", "")  # stands in for a child, so that a row is judged as a parent

HeldKeys = Callable[[str], Iterable[str]]  # takes an entity, and returns the keys of the rows that the site was given


class _Record:
    """A record, as far as it concerns one site."""

    def __init__(self, store: State, config: HubConfig, site: str, name: Name) -> None:
        self._store, self._site, (self._entity, self._key) = store, site, name
        self._flows = config.flows_about(self._entity)
        self._merged = read_merged(store.rows.packed(state.merged_prefix(self._entity), [self._key])[0])
        self.is_known, self.exists = bool(self._merged.version), self._merged.exists
        self.former_owners = self._merged.former_owners
        self.links = self._links_of(site)

    def _links_of(self, *systems: str) -> list[Link]:
        return [self._link(name) for name in dict.fromkeys(flow.link for flow in self._flows if flow.system in systems)]

    def _link(self, name: str) -> Link:
        stand_in = self._merged.stand_ins.get(state.link_prefix(self._entity, name))
        if stand_in is None or stand_in.notice <= position(self._store, stand_in.system):
            return load_link(self._store, self._entity, self._key, name)
        return Link() if stand_in.link is None else Link.unpack(stand_in.link)

    def lacked_values(self) -> dict[str, Any]:
        """Return the values from other systems that the site does not have."""
        values, winners = self._merged.values, self._merged.winners
        of_others = (name for name in values.keys() & winners if winners[name].system != self._site)
        return {name: values[name] for name in of_others if not any(e.has(name, values[name]) for e in self.links)}

    def has_missed_update(self, fields: Collection[str]) -> bool:
        """Return whether another system has updated any of these fields since the site has got its value."""
        if any(link.was_deleted_by_hub and link.has_lost_row for link in self.links):  # it forgets what it has got
            return False
        others = self._links_of(*{flow.system for flow in self._flows} - {self._site})
        had = {name: max([INITIAL, *(link.last_had(name) for link in self.links)]) for name in fields}
        return any(link.last_edited(name) > had[name] for link in others for name in fields)

    def last_row(self) -> Row:
        """Return the row as it was before others emptied fields that the site still has."""
        values, winners = dict(self._merged.values), self._merged.winners
        for name in (name for name, value in self.lacked_values().items() if value is None):
            for link in (each for each in self._links_of(winners[name].system) if name in each.edits):
                values[name] = link.edits[name].old
        return row_of(key_fields(self._flows), self._key, values)

    def row_at_site(self) -> Row:
        """Return what is known of the site's row, with the values in the form in which the hub has written them."""
        values: dict[str, Any] = {}
        for link in self.links:
            values |= fields_of(link.known | link.pending)
            values |= {name: each.value for name, each in fields_of(link.written).items() if link.has(name, each.value)}
        return row_of(key_fields(self._flows), self._key, values if any(link.exists for link in self.links) else {})


@dataclass
class Orphans:
    """Make a new one for each update of the graph, since it remembers the site's rows."""

    _store: State
    _config: HubConfig
    _reader: RowReader
    _graph: Graph
    _shape: Shape
    _site: str
    _held: HeldKeys
    _keys_at_site: dict[Join, dict[str, str]] = field(default_factory=dict)  # by their addresses

    def _record(self, name: Name) -> _Record:
        return _Record(self._store, self._config, self._site, name)

    def has_left(self, name: Name) -> bool:
        record = self._record(name)
        if any(link.known and not (link.may_exist or link.has_missed_row) for link in record.links):
            return True
        lacks_value = any(value is not None for value in record.lacked_values().values())
        return (lacks_value or self._has_erased_parent(name[0], record)) and self._was_own(name, ()) is False

    def was_own_parent(self, name: Name) -> bool:
        """Return whether the last state of a row gives the site the rows that follow it."""
        return bool(self._was_own(name, (ANY_CHILD,)))

    def _has_erased_parent(self, entity: str, child: _Record) -> bool:
        row = child.last_row()
        joins = (join for join in self._shape.joins[entity] if self._shape.follows(join) and self._is_by_key(join))
        parents = ((join.parent, joined_key(values)) for join in joins if (values := join.values_in(row)) is not None)
        return any(self._record(parent).former_owners is not None for parent in parents)

    def _was_own(self, name: Name, children: tuple[Name, ...]) -> bool | None:
        """Return whether the last state of a row was the site's.  None if there has been no such row."""
        record, rule = self._record(name), self._shape.rules[name[0]]
        if not record.is_known or name in children:
            return None
        if record.former_owners is not None:
            return self._site in record.former_owners
        was_there = any(link.known and not link.is_removed for link in record.links)
        row = record.last_row() if record.exists else record.row_at_site()
        if not record.exists:
            deciding = {*rule.fields.values(), *(each for fields, _ in rule.followed for each in fields)}
            if not was_there or record.has_missed_update(deciding):
                return False
            if not deciding <= row.keys():  # the site's row is gone too
                return True
        if rule.fields:
            return matches(rule, row)
        joins = filter(self._shape.follows, self._shape.joins[name[0]])
        parents = {self._was_parent_own(join, row, record, (*children, name)) for join in joins} - {None}
        return any(parents) if parents else was_there or not children

    def _was_parent_own(self, join: Join, row: Row, child: _Record, children: tuple[Name, ...]) -> bool | None:
        if (values := join.values_in(row)) is None:
            return None
        if (key := self._parent_key(join, values)) is not None:
            return self._was_own((join.parent, key), children)
        # No row has these values.  Unless the site's own row names them too, they may have been another site's.
        return None if join.values_in(child.row_at_site()) == values else False

    def _is_by_key(self, join: Join) -> bool:
        return join.referenced in ((KEY,), tuple(key_fields(self._config.flows_about(join.parent))))

    def _parent_key(self, join: Join, values: Texts) -> str | None:
        """The graph knows the present rows.  One that is deleted, or has other values now, may still be at the site."""
        if self._is_by_key(join):
            return joined_key(values)
        if found := self._graph.rows_at(address := self._reader.address(join, values)):
            return found[0][1]
        if join not in self._keys_at_site:
            rows = ((key, self._record((join.parent, key)).row_at_site()) for key in self._held(join.parent))
            named = ((key, texts(row, join.referenced)) for key, row in rows)
            self._keys_at_site[join] = {self._reader.address(join, each): key for key, each in named if each}
        return self._keys_at_site[join].get(address)
