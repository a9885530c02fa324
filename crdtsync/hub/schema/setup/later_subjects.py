"""The tables of an existing file's source, as entities: those that it has, and those that it gains.

A table that the file knows and has no entity for was taken out, and returns only if it is named.  A table that
`new_tables` covers is the running hub's, whose entity is in its state.  It is written into the file only if it needs
something that the hub did not choose for it, such as other ids.

An entity whose table the hub has seen dropped is no subject.  It stays in the file, since a later table of that name
gets its policies and flows.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterator, Sequence

from crdtsync.hub.config.added import KnownTables
from crdtsync.hub.config.additions import successors_of
from crdtsync.hub.config.ids import is_database
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.catalogue import Catalogue, TableDefinition
from crdtsync.hub.rules.migrations.helper_tables import is_helper
from crdtsync.hub.schema.setup import entities, interleaving, migrations
from crdtsync.hub.schema.setup.entities import Subject
from crdtsync.hub.schema.setup.layout import Layout
from crdtsync.hub.schema.setup.names import NAME_LENGTH_MAX, Names, listed
from crdtsync.hub.schema.setup.selection import Selection
from crdtsync.hub.spec import Addition, Ids


class LaterSubjects:
    """`old`, `followed` and `new` have the ids that the file gives them before the change."""

    def __init__(
        self,
        layout: Layout,
        catalogue: Catalogue,
        selection: Selection,
        paired: Container[str],
        endings: Sequence[Addition],
    ) -> None:
        """`paired` are the tables whose local ids a hub has recorded in the source.  `endings` are as in `Followed`."""
        self._layout, self._known = layout, KnownTables(layout.config, None, layout.source)
        config, tables = layout.config, {table.name: table for table in catalogue.tables()}
        resources = dict.fromkeys(flow.resource for flow in config.flows_of(layout.source))
        found = {name: table for name in resources if (table := tables.get(name) or catalogue.table(name))}
        ended = {name for name, successor in successors_of(endings).items() if not successor}
        readers = [flow for flow in layout.readers.values() if flow.resource in found]
        running = {found[flow.resource].name: flow for flow in readers if flow.entity not in ended}
        flows = {found[flow.resource].name: flow for flow in readers} | running  # one may have taken a dropped name
        self.missing = [name for name, flow in layout.readers.items() if not (name in ended or flow.resource in found)]
        self.dropped = [name for name, flow in layout.readers.items() if name in ended and flow not in flows.values()]
        taken = {table.name for table in found.values()}
        free = [table for name, table in tables.items() if name not in taken]
        chosen = [table for table in selection.tables if table.name not in taken]
        new = [table for table in chosen if table.name in selection.named or self._is_unseen(table)]
        self.notes = list(self._about(chosen, new))
        followed = [table for table in free if self._is_followed(table, tables)]
        further = {table.name: catalogue.fitted(table) for table in (*followed, *new) if not entities.obstacle(table)}

        databases = [name for name in layout.wildcards if is_database(config, name)]
        self.all = entities.subjects(
            [*(found[flow.resource] for flow in flows.values()), *further.values()],
            two_way=bool(layout.two_way_targets) or config.hub.sites,
            ids=interleaving.usual_ids(config, (*databases, *layout.targets)),
        )
        self.old, names = self.all[: len(flows)], Names(NAME_LENGTH_MAX, tuple(config.entities))
        for subject, flow in zip(self.old, flows.values(), strict=True):
            subject.name, subject.key = flow.entity, tuple(sql.key_columns(flow))
            subject.ids = config.entities[flow.entity].ids
        # The hub's own entity for a table keeps its name through a rename.
        renamed = (each for each in config.namings if each.system == layout.source)
        # A table that was copied again has its successor's name, since the hub leaves the earlier entities out.
        first_names = {each.table: each.entity for each in endings if each.system == layout.source and not each.ending}
        first_names |= {each.resource: each.entity for each in renamed if each.entity not in config.entities}
        for subject in self.all[len(flows) :]:
            subject.name = names.take(first_names.get(subject.table.name, subject.name))
            subject.ids = "local" if subject.is_numbered and subject.table.name in paired else subject.ids
        wanted = {table.name for table in new}
        self.new = [each for each in self.all[len(flows) :] if each.table.name in wanted]
        self.followed = [each for each in self.all[len(flows) :] if each.table.name not in wanted]
        self._mark_one_way()
        entities.link(self.old)
        self.keys_before = {subject.name: subject.foreign_keys for subject in self.old}
        self.ids_before: dict[str, Ids] = {subject.name: subject.ids for subject in self.all}

    def _mark_one_way(self) -> None:
        """A table of migrations is copied one way, unless the user has made it two-way."""
        layout = self._layout
        for subject in self.old:
            is_apart = migrations.notes_migrations(subject.table) and not layout.is_fed(subject.name)
            subject.is_one_way = is_apart or layout.stays_one_way(subject.name)
        for subject in self.new:
            if migrations.notes_migrations(subject.table):
                subject.is_one_way, subject.ids = True, "shared"

    def _is_unseen(self, table: TableDefinition) -> bool:
        return table.name not in self._known and not self._layout.covers(table)

    def _is_followed(self, table: TableDefinition, tables: Collection[str]) -> bool:
        """Without `known_tables`, only the hub's state tells a new table from one that was left out.

        If a table of the file is missing, one that seems new may be that table under another name.
        """
        if self._layout.group.known_tables is None or self.missing or table.name in self._known:
            return False
        return self._layout.covers(table) and not (
            is_helper(table.name, list(tables)) or migrations.notes_migrations(table)
        )

    def _about(self, chosen: Sequence[TableDefinition], new: Sequence[TableDefinition]) -> Iterator[str]:
        yield from (f"Left out {table.name}: {reason}." for table in new if (reason := entities.obstacle(table)))
        others = [table for table in chosen if table not in new and not entities.obstacle(table)]
        if names := [table.name for table in others if table.name in self._known]:
            yield f"These tables stay out of the file, unless --tables has their full names: {listed(names)}."
        if names := [table.name for table in others if table.name not in self._known]:
            yield f"`new_tables` covers these tables, so they need no entity in the file: {listed(names)}."

    def drop(self, subjects: Sequence[Subject]) -> None:
        """Leave some of `followed` or `new` out of the file."""
        names = {subject.name for subject in subjects}
        for some in (self.all, self.followed, self.new):
            some[:] = [subject for subject in some if subject.name not in names]
        entities.link(self.all)

    def choose_ids(self, *, is_gaining: bool, is_two_way: bool, usual_ids: Ids) -> None:
        """Change the ids of an entity only if a database that begins to write it needs that.

        `is_gaining`: a target becomes two-way.  The other two are those of `entities.subjects`, after the change.
        """
        usual = entities.subjects([each.table for each in self.all], two_way=is_two_way, ids=usual_ids)
        old, new = ({subject.name for subject in some} for some in (self.old, self.new))
        for subject, ids in zip(self.all, (each.ids for each in usual), strict=True):
            if subject.has_local_ids or subject.is_one_way or not (is_gaining or subject.name in new):
                continue
            is_chosen_by_user = subject.ids == "shared" and subject.name in old and self._layout.is_fed(subject.name)
            if not is_chosen_by_user:
                subject.ids = "shared" if ids == "local" and not subject.is_numbered else ids
        entities.link(self.all)
