"""Keeps the members of one system's subset current.

The graph is not stored.  It is built from all records of the divided tables, and then follows their change log.  So a
start, a failover, a migration and a new condition are one case: the graph differs from the stored members.

An invited site lacks the other sites' records, so the office has decided for it.  Its members are the records that it
has, except those that are marked as leaving; see `relay/records.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from crdtsync.hub.kit.batching import chunks, grouped
from crdtsync.hub.records.members import Members, TableRule
from crdtsync.hub.records.stored import read_creator
from crdtsync.hub.rules.privacy.joins import Row
from crdtsync.hub.rules.subsets.graph import Graph, Node
from crdtsync.hub.rules.subsets.moves import Move, Moves
from crdtsync.hub.rules.subsets.orphans import Orphans
from crdtsync.hub.rules.subsets.rows import Filling, RowReader, is_edited, matches
from crdtsync.hub.rules.subsets.shape import Shape, Shaper, Tables
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.logs.change_log import ChangeLog
from crdtsync.hub.store.logs.cursors import Cursor, PageMissing
from crdtsync.hub.store.state import State

KEYS_AT_ONCE = 500

NoteMoves = Callable[[str, list[Move]], None]  # takes an entity and moves of its rows, before the members change


class Selection:
    """Only one thread at a time may use it."""

    def __init__(self, config: HubConfig, store: State, system: str) -> None:
        self._config, self._store, self._system, self._log = config, store, system, ChangeLog(store)
        self._condition = config.systems[system].subset
        self._reader, self._filling = RowReader(config), Filling(config, store)
        self._graph = Graph()
        self.members, self.moves, self.shape = Members(store, system), Moves(system, self._graph), Shape({}, {})
        self._cursors: list[Cursor] = []

    # -- the tables

    def shape_of(self, tables: Tables) -> Shape:
        """Return how the condition applies to these tables.  Raises Unusable."""
        before = self._rules_under_condition()
        self._filling = Filling(self._config, self._store, self._filling)
        return Shaper(self._config, self._store, tables, self._condition).shape(before, self._filling.is_filled)

    def _rules_under_condition(self) -> dict[str, TableRule]:
        """Return the stored rules by entity, unless they stem from another condition."""
        rules = ((entity, self.members.rule(entity)) for entity in self._config.entities)
        return {entity: rule for entity, rule in rules if rule and rule.condition == self._condition}

    def may_be_filled(self) -> bool:
        """Return whether a column that has not counted for the last shape may count now."""
        return self._filling.may_be_filled()

    @property
    def notes(self) -> list[str]:
        """Sentences about the columns that do not count yet."""
        return [
            f"{', '.join(fields)} of {entity} does not count for the subset of {self._system} until no row has null."
            for entity, *fields in self._filling.unfilled
        ]

    # -- the graph

    def build(self, shape: Shape, note: NoteMoves) -> Iterator[None]:
        """Compute and store the members from all records.  It yields after each bounded step.

        Under the same condition, the members can only have changed through edits that the last graph has not followed.
        """
        self._graph = Graph(lambda _system, name: self._orphans.has_left(name))
        self.moves, self.shape, is_edit = Moves(self._system, self._graph), shape, bool(self._rules_under_condition())
        self._cursors = [Cursor.at_end(self._log, entity, self._store.clock.time()) for entity in shape.joins]
        for entity in shape.joins:
            was_whole = shape.rules[entity].is_divided and not self.members.is_divided(entity)
            for keys in chunks(self.members.keys(entity), KEYS_AT_ONCE):
                self.moves.note_stored(entity, keys, is_certain=True)
                yield
            prefix = state.merged_prefix(entity)
            for keys in chunks((each.removeprefix(prefix) for each in self._store.bucket.keys(prefix)), KEYS_AT_ONCE):
                self.moves.note_stored(entity, keys if was_whole else (), is_certain=False)
                self._read(entity, self._rows(entity, keys), is_edit=is_edit)
                yield
        while self.store_moves(note):
            yield
        self.members.store_rules(shape.rules)

    def follow(self, most: float) -> bool:
        """Read about so many changes from the log.  Returns whether that was all.  Raises PageMissing."""
        for cursor in self._cursors:
            ends = self._log.ends(cursor.entity)
            if cursor.positions.keys() - ends.keys():  # the segment may have grown before it went
                raise PageMissing
            for unread in cursor.pages(self._log, ends):
                if most <= 0:
                    return False
                rows = self._rows(cursor.entity, [each.key for each in unread.page.changed_records()])
                for is_edit, some in grouped(rows.items(), lambda each: is_edited(each[1])).items():
                    self._read(cursor.entity, dict(some), is_edit=is_edit, are_changes=True)
                cursor.advance(unread)
                most -= unread.page.count
        return True

    def store_moves(self, note: NoteMoves) -> bool:
        """Store some of the graph's changes.  Returns whether there were any."""
        moves = self.moves.unstored(KEYS_AT_ONCE)
        for entity, some in grouped(moves, lambda move: move.entity).items():
            note(entity, [each for each in some if each.exists])
            added = (each.key for each in some if each.is_member)
            self.members.update(entity, added, (each.key for each in some if not each.is_member))
        self.moves.note_moves(moves)
        return bool(moves)

    def _rows(self, entity: str, keys: list[str]) -> dict[str, bytes | None]:
        return dict(zip(keys, self._store.rows.packed(state.merged_prefix(entity), keys), strict=True))

    def _read(self, entity: str, rows: dict[str, bytes | None], *, is_edit: bool, are_changes: bool = False) -> None:
        """A build cannot tell which rows are new, but it follows a start, after which the flows read all changes."""
        self._orphans = Orphans(
            self._store, self._config, self._reader, self._graph, self.shape, self._system, self.members.keys
        )
        nodes = {key: self._node(entity, key, packed) for key, packed in rows.items()}
        entered = [key for key, row in rows.items() if row and nodes[key] and read_creator(row) == self._system]
        causes = dict.fromkeys(nodes, is_edit)
        if self._store.node.config.is_site:
            for key, leaving in zip(rows, sites.leaving(self._store, entity, list(rows)), strict=True):
                if nodes[key] is not None:
                    is_member = leaving is None or not self.shape.rules[entity].is_divided
                    nodes[key] = Node((self._system,) if is_member else (), "", [], [])
                    causes[key] = is_edit if leaving is None else leaving.by_edit
        for by_edit, keys in grouped(nodes, causes.__getitem__).items():
            some = {key: nodes[key] for key in keys}
            self.moves.update(entity, some, some.keys() & entered if are_changes else (), is_edit=by_edit)

    def _matching(self, entity: str, row: Row) -> tuple[str, ...]:
        return (self._system,) if matches(self.shape.rules[entity], row) else ()

    def _node(self, entity: str, key: str, packed: bytes | None) -> Node | None:
        node = self._reader.node(self.shape, entity, key, packed, self._matching)
        return node if node is None or node.creator in ("", self._system) else node._replace(creator="")
