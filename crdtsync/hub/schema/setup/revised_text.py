"""Writes the decisions of an edit into the text of an existing file.  It connects to nothing."""

from __future__ import annotations

import tomllib
from dataclasses import dataclass

from crdtsync.hub.config.additions import Document, own_flow
from crdtsync.hub.config.editor import literal
from crdtsync.hub.config.flow_groups import DEFAULT_SCHEMA, matches
from crdtsync.hub.config.ids import column_of, field_of
from crdtsync.hub.config.toml_text import TomlText
from crdtsync.hub.schema.new_tables.placing import flow_keys as keys_of_followed
from crdtsync.hub.schema.setup import directions, entities, text
from crdtsync.hub.schema.setup.addresses import Address
from crdtsync.hub.schema.setup.entities import Subject
from crdtsync.hub.schema.setup.flow_tables import FlowTables
from crdtsync.hub.schema.setup.later_subjects import LaterSubjects
from crdtsync.hub.schema.setup.layout import Layout
from crdtsync.hub.schema.setup.lookup import address_of
from crdtsync.hub.schema.setup.selection import Selection
from crdtsync.hub.schema.setup.structures import may_merge
from crdtsync.hub.schema.setup.targets import Placement, Target
from crdtsync.hub.spec import COPIES, Flow


@dataclass
class Revision:
    layout: Layout
    selection: Selection
    subjects: LaterSubjects
    targets: list[Target]  # each with the placements that it gains
    added: list[Address]  # those that had no table of the source
    turned: list[str]  # the targets that were one-way
    two_way: list[str]  # all targets that are so afterwards
    insecure: bool

    @property
    def is_two_way(self) -> bool:
        """Return whether another database, which may be an invited site's, changes the source's tables."""
        return bool(self.two_way) or self.layout.config.hub.sites

    @property
    def gaining(self) -> list[str]:
        """The targets that become two-way, added or turned."""
        return [name for name in self.two_way if name not in self.layout.two_way_targets]

    def apply(self, toml: TomlText) -> None:
        """`toml` is the text of the layout's file."""
        self._write_systems(toml)
        if self.gaining:
            two_way = {subject.name for subject in self.subjects.old if not subject.is_one_way}
            two_way |= {name for name in self.subjects.dropped if not self.layout.stays_one_way(name)}
            directions.make_two_way(toml, self.layout, self.turned, two_way)
        self._write_source_flows(FlowTables(toml, self.layout.source))
        for target in self.targets:
            self._write_target_flows(FlowTables(toml, target.address.name), target)
        self._write_entities(toml)

    # -- systems

    def _write_systems(self, toml: TomlText) -> None:
        config, source = self.layout.config, self.layout.source
        ranged, written = self._ranged_systems(), toml.read()["systems"]
        for address in (each for each in self.added if each.name not in written):
            tables = text.systems_text(
                [address],
                insecure=self.insecure,
                written=[] if address.is_lake else [address],
                ranged=ranged,
                replica_identity=address.name in self.two_way,
                two_way=address.name in self.two_way,
            )
            toml.add_tables(tables, after=("systems",))
        keys: list[tuple[str, str, str | bool]] = [(name, "ids", "ranges") for name in ranged]
        postgres = [name for name, system in config.systems.items() if system.type == "postgres"]
        keys += [(name, "set_replica_identity", True) for name in self.gaining if name in postgres]
        locking = [name for name, system in config.systems.items() if system.type in text.LOCKING_ROWS]
        keys += [(name, "overtake", True) for name in (source, *self.gaining) if self.gaining and name in locking]
        for name, key, value in keys:
            if name in written and key not in written[name]:
                toml.set(("systems", name, key), value)

    def _ranged_systems(self) -> list[str]:
        """Return the PostgreSQL databases that need the key `ids`, so that ids which are equal stay so."""
        config, subjects = self.layout.config, self.subjects
        if any(subject.ids == "interleaved" for subject in subjects.all):
            return []
        present = [address_of(config, name) for name in (self.layout.source, *self.layout.targets)]
        databases = [each for each in (*present, *self.added) if not each.is_lake]
        names = entities.ranged_systems(databases, config, two_way=bool(self.two_way))
        if any(system.ids == "ranges" for system in config.systems.values()):
            return [each.name for each in self.added if each.name in names]
        changes = {(subjects.ids_before[each.name], each.ids) for each in (*subjects.old, *subjects.followed)}
        if ("ranges", "local") in changes and self.layout.two_way_targets:
            return [each.name for each in databases if each.type == "postgres"]
        if ("shared", "local") in changes and self.turned and all(each.type == "postgres" for each in databases):
            has_one_node = len({frozenset(config.systems[each.name].nodes) for each in present}) == 1
            return [each.name for each in databases] if has_one_node else []
        were_equal = any(before == "ranges" or before != after for before, after in changes)
        return names if were_equal and (self.added or self.turned) else []

    # -- flows

    def _write_source_flows(self, flows: FlowTables) -> None:
        further = [*self.subjects.followed, *self.subjects.new]
        wildcard = flows.wildcard
        usual = wildcard or {"system": "", "entity": "", "direction": ""}
        one_way = [subject.name for subject in further if subject.is_one_way or not self.is_two_way]
        two_way = [subject.name for subject in further if subject.name not in one_way]
        for direction, names in (("in", one_way), ("both", two_way)):
            is_covered = wildcard and (wildcard["direction"] == direction or not self.is_two_way)
            if names and not is_covered:
                flows.add(own_flow(usual, names, {"direction": direction}))
        flows.let_in([subject.name for subject in further])
        if wildcard is not None and wildcard.get("all_columns", "map" not in wildcard):
            self._write_patterns(flows, [subject.table.name for subject in further])

    def _write_patterns(self, flows: FlowTables, tables: list[str]) -> None:
        """A file with `known_tables` alone has had `new_tables` taken out.  With `new_tables` alone, it lists none."""
        group, present = self.layout.group, self.layout.patterns
        patterns = [each for each in self.selection.patterns if each not in present]
        if self.layout.source in self.layout.config.followed and not group.new_tables:
            patterns = []
        if patterns:
            everything = [*present, *patterns]
            flows.set_wildcard("new_tables", everything == [DEFAULT_SCHEMA] or list(map(literal, everything)))
        matched = [each for each in self.selection.tables if any(matches(each, pattern) for pattern in patterns)]
        tables += [table.name for table in matched if not self.layout.covers(table)]
        if group.known_tables is not None or (patterns and not present):
            flows.extend_wildcard("known_tables", list(map(literal, tables)))

    def _write_target_flows(self, flows: FlowTables, target: Target) -> None:
        address, subjects = target.address, self.subjects
        direction = "both" if address.name in self.two_way else "out"
        source = address_of(self.layout.config, self.layout.source)
        (usual,) = tomllib.loads(text.wildcard_text(address, source, direction))["flows"]
        if address in self.added and flows.wildcard is None:
            flows.add(usual)
        wildcard, placed = flows.wildcard, [each.subject.name for each in target.placements]
        further = subjects.all if address in self.added else [*subjects.followed, *subjects.new]
        flows.let_in(placed)
        flows.extend_wildcard("except", [subject.name for subject in further if subject.name not in placed])
        if address in self.added:
            flows.extend_wildcard("except", [name for name in subjects.dropped if self._is_exception(name, direction)])
        for placement in target.placements:
            own = self._own_keys(placement, address.name, has_pii=bool(wildcard and wildcard.get("pii")))
            own |= {"direction": "out"} if placement.subject.is_one_way and direction == "both" else {}
            if own or wildcard is None:
                flows.add(own_flow(wildcard or usual, placement.subject.name, own))

    def _is_exception(self, entity: str, direction: str) -> bool:
        """Return whether an added target's flow with "*" does not fit an entity."""
        return self.layout.is_kept_from_all(entity) or (direction == "both" and self.layout.stays_one_way(entity))

    def _own_keys(self, placement: Placement, target: str, *, has_pii: bool) -> Document:
        """Return the keys in which a target's flow differs from its flow with "*"."""
        subject = placement.subject
        if (reader := self.layout.readers.get(subject.name)) is None:
            return keys_of_followed(placement) if subject in self.subjects.followed else text.flow_keys(placement)
        entity, of_table = self.layout.config.entities[subject.name], text.entity_keys(subject)
        defaults = {"resource": literal(entity.resource), "key": entity.key or "id"}
        own = {key: of_table[key] for key in defaults if of_table[key] != defaults[key]} | text.flow_keys(placement)
        if reader.renamed and not placement.exists and reader.as_first_named().key == defaults["key"]:
            own.pop("key", None)  # the hub gives the new table the present names by itself
        if reader.renamed and not reader.map:
            own |= self._map_after_renames(reader, placement, target, has_map="map" in own)
        if reader.map:  # the source's flow has chosen the fields, and their names
            columns = {field: column_of(path) for field, path in reader.map.items() if field != COPIES}
            computed = {} if placement.exists else {field: field for field, column in columns.items() if not column}
            theirs = {field: placement.columns[each] for field, each in columns.items() if each in placement.columns}
            own["map"] = {field: literal(text.path_of(column)) for field, column in (theirs | computed).items()}
        if "map" in own and not has_pii:
            personal = {name for name, field in entity.fields.items() if field.pii}
            own["map"] = {field: path for field, path in own["map"].items() if field not in personal}
        return own

    def _map_after_renames(self, reader: Flow, placement: Placement, target: str, *, has_map: bool) -> Document:
        """Fields keep their first names.  From a table that has the new ones, the hub would read further fields."""
        others = {name: theirs for name, theirs in placement.columns.items() if name not in placement.subject.key}
        is_misread = placement.exists and target in self.two_way and any(reader.first_name(e) != e for e in others)
        paths = {reader.first_name(name): literal(text.path_of(theirs)) for name, theirs in others.items()}
        return {"map": paths} if has_map or is_misread else {}

    # -- entities

    def _write_entities(self, toml: TomlText) -> None:
        subjects, written = self.subjects, toml.read().get("entities", {})
        changed = {each.name for each in subjects.all if each.ids != subjects.ids_before[each.name]}
        further = [*subjects.followed, *subjects.new]
        parents = changed | {subject.name for subject in further}
        for subject in subjects.old:
            if self.gaining and may_merge(subject) and "key_clash" not in written[subject.name]:
                toml.set(("entities", subject.name, "key_clash"), "merge")
            if subject.ask_above != 0 and "ask_above" not in written[subject.name]:
                toml.set(("entities", subject.name, "ask_above"), subject.ask_above or False)
            self._write_references(toml, subject, written[subject.name].get("foreign_keys", {}), parents)
        if further:
            toml.add_tables("\n\n".join(map(text.entity_text, further)), after=("entities",))
        for subject in subjects.all:
            if subject.name in changed:  # also to "shared", or the ids in the hub's state would count
                toml.set(("entities", subject.name, "ids"), subject.ids)
        for name in subjects.dropped if self.gaining else ():
            if written[name].get("ids") != "local":  # a successor gets its own, and these may not fit the new writer
                toml.delete(("entities", name, "ids"))

    def _write_references(self, toml: TomlText, subject: Subject, written: Document, parents: set[str]) -> None:
        """Only those to `parents`, which are new or have other ids.  An entry that the user has chosen stays."""
        before = self.subjects.keys_before[subject.name]
        for column, key in text.entity_keys(subject).get("foreign_keys", {}).items():
            field = field_of(self.layout.readers[subject.name], column)
            parent = key if isinstance(key, str) else key.get("entity")
            is_due = parent in parents if parent else bool(parents)
            if field and is_due and written.get(field) != key and written.get(field) in (None, before.get(column)):
                toml.set(("entities", subject.name, "foreign_keys", field), key)
