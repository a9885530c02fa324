"""Runs the steps of `hub init` on an existing file, which it edits.  Only what the command line names is changed."""

from __future__ import annotations

import dataclasses
import os
import shlex
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from pathlib import Path

from msgspec.structs import replace

from crdtsync.hub.config.additions import successors_of
from crdtsync.hub.config.editor import FileEditor
from crdtsync.hub.config.ids import has_interleaved_ids, is_database
from crdtsync.hub.config.renames import FindFollowed, Followed, with_namings
from crdtsync.hub.config.toml_text import TomlText
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.rules.identity.checks import identify
from crdtsync.hub.rules.ids.pairs import PairTable
from crdtsync.hub.schema.setup import (
    differences,
    directions,
    interleaving,
    lookup,
    migrations,
    notes,
    references,
    shops,
    text,
)
from crdtsync.hub.schema.setup.addresses import Address
from crdtsync.hub.schema.setup.connections import connected, connected_to
from crdtsync.hub.schema.setup.counters import Counters
from crdtsync.hub.schema.setup.decisions import Decisions, about_counters
from crdtsync.hub.schema.setup.entities import Subject
from crdtsync.hub.schema.setup.existing_rows import choose_ids
from crdtsync.hub.schema.setup.flow_tables import FlowTables
from crdtsync.hub.schema.setup.later_shop import add_shop
from crdtsync.hub.schema.setup.later_subjects import LaterSubjects
from crdtsync.hub.schema.setup.layout import Layout, source_of
from crdtsync.hub.schema.setup.names import listed
from crdtsync.hub.schema.setup.request import Outcome, Request
from crdtsync.hub.schema.setup.returning import FindDecisions, Returning, keep_keyless
from crdtsync.hub.schema.setup.revised_text import Revision
from crdtsync.hub.schema.setup.selection import Selection, select
from crdtsync.hub.schema.setup.targets import Target, target_of
from crdtsync.hub.spec import HubConfig, Ids

IF_RENAMED = "After a rename, let the hub follow it first, and pass the hub's directory with --node."


def edit_hub_file(path: Path, request: Request, find_followed: FindFollowed, find_decisions: FindDecisions) -> Outcome:
    """The outcome has no `changes` if the file had all this already.

    Raises Rejected, NotFound for a database that cannot be read, ConfigError and OSError, and has then changed nothing.
    """
    passwords = lookup.passwords_for(path, [request.source, *request.targets])
    editor = FileEditor(path, {**os.environ, **passwords})
    before = str(editor.toml)
    if (shop := shops.shop_address(request.source)) is not None:
        outcome = Outcome(add_shop(editor, shop, request), {})
    else:
        outcome = _Steps(editor, request, find_followed(editor.config), find_decisions).run()
    editor.save()
    return Outcome(outcome.notes, passwords | outcome.passwords, differences.changes(before, str(editor.toml)))


class _Steps:
    """For databases and lakes.  It changes the editor's text, and does not save it."""

    def __init__(self, editor: FileEditor, request: Request, followed: Followed, find_decisions: FindDecisions) -> None:
        namings = self._namings = followed.namings
        self._endings, self._unprepared, self._find_decisions = followed.endings, followed.unprepared, find_decisions
        self._resumable = followed.resumable
        self._editor, self._request, self._notes = editor, request, list[str]()
        self._filled: set[str] = set()  # the targets that a hub has run with
        self._tables: dict[str, Sequence[TableDefinition]] = {}  # by system, as far as they have been read
        self._layout = layout = Layout(with_namings(editor.config, namings), source_of(editor.config, request.source))
        self._source = lookup.address_of(layout.config, layout.source)
        self._named = lookup.target_addresses(layout.config, request.targets)
        self._named = self._named or [lookup.address_of(layout.config, name) for name in layout.targets]
        if any(each.name == layout.source for each in self._named):
            raise Rejected(f"--to names {layout.source}, which is the source. Give it the other databases.")
        if not (self._named or layout.config.hub.sites):
            raise Rejected(f"{editor.path} copies {layout.source} to no other database. Name one with --to.")
        self._added = [each for each in self._named if each.name not in layout.targets]
        self._passwords = {name: value for each in self._added for name, value in each.environment.items()}
        editor.environment |= self._passwords

    def run(self) -> Outcome:
        request, names = self._request, [each.name for each in self._named]
        if request.one_way:
            directions.make_one_way(self._editor.toml, self._layout, names)
            if self._editor.has_changed:
                self._notes.append(notes.UNUSED.format(shlex.quote(str(self._editor.path))))
            self._read_again()
        before = self._layout.two_way_targets
        gaining = [each.name for each in self._named if request.two_way and not (each.is_lake or each.name in before)]
        is_revised = gaining or self._added or request.tables
        if is_revised or request.counters:
            self._write_successors(gaining)
        if is_revised:
            with connected(self._layout.config, self._layout.source) as source:
                self._revise(source, gaining)
        elif request.counters:
            counters = self._counters(self._layout.config)
            self._editor.toml = TomlText(counters.declared_in(str(self._editor.toml)))
            self._notes += [*counters.notes(), *about_counters(self._layout.config, counters.likely())]
        return Outcome([*self._about_directions(), *self._notes], self._passwords)

    def _write_successors(self, gaining: list[str]) -> None:
        """Put the entities that the hub runs in the place of those that they replace, whose keys no longer count."""
        successors, written = successors_of(self._endings), self._layout.config.entities
        present = {successors[name] for name in written if successors.get(name)}
        due = [each for each in self._endings if each.entity in present]
        late = [each for each in due if any(name in self._unprepared for name in each.replaces)]
        if late and gaining:
            raise Rejected(
                "Another node has yet to copy these tables again after their migration, so their ids cannot be chosen: "
                f"{listed([each.table for each in late])}. Run this again once that node has caught up."
            )
        if due := [each for each in due if each not in late]:
            self._editor.write_additions([replace(each, without=[]) for each in due])  # a target may yet become ready
            self._notes += [f"The hub has copied {e.table} again, so its entity is now called {e.entity}." for e in due]
            self._read_again()

    def _counters(self, config: HubConfig) -> Counters:
        source, options = self._layout.source, self._request.counters
        for name in (source, *(self._layout.two_way_targets if options else ())):
            if name not in self._tables:
                with connected(config, name) as connector:
                    self._tables[name] = connector.catalogue().tables()
        return Counters(config, source, self._tables, options)

    def _read_again(self) -> None:
        if self._editor.has_changed:
            self._layout = Layout(self._edited(), self._layout.source)

    def _edited(self) -> HubConfig:
        """The file as it would be saved, with the names that its tables and columns have now."""
        return with_namings(self._editor.check(), self._namings)

    def _revise(self, source: Connector, gaining: list[str]) -> None:
        assert isinstance(source, NumbersRows)
        catalogue, db = source.catalogue(), source.numbering()
        selection = select(catalogue, self._request.tables) if self._request.tables else Selection([], [], [], set())
        self._let_source_read(selection)
        layout = self._layout
        paired = PairTable(db, layout.source).resources()
        subjects = LaterSubjects(layout, catalogue, selection, paired, self._endings)
        self._refuse_unfit(subjects, gaining)
        keep_keyless(self._editor.config, subjects.new, [each.table for each in subjects.all], self._find_decisions)
        turned, two_way = [name for name in gaining if name in layout.targets], [*layout.two_way_targets, *gaining]
        revision = Revision(layout, selection, subjects, [], self._added, turned, two_way, self._request.insecure)
        compared = self._place(revision)
        if (gaining or subjects.new) and any(subject.has_local_ids for subject in subjects.all):
            references.declare(subjects.all, catalogue.tables(), db)
        base = str(self._editor.toml)
        revision.apply(self._editor.toml)
        counters = self._counters(self._edited())

        def write() -> HubConfig:
            self._editor.toml = TomlText(base)
            revision.apply(self._editor.toml)
            self._editor.toml = TomlText(counters.declared_in(str(self._editor.toml)))
            return self._edited()

        returning = Returning(self._editor.config, subjects.new, compared, self._find_decisions)
        about_rows = choose_ids(layout.source, subjects.all, returning.without_linked(layout.source, write), write)
        about_rows += returning.notes() if self._filled else []
        references.keep_needed(subjects.all)
        config, two_way_now = write(), (subjects.all if gaining else subjects.new) if revision.is_two_way else []
        self._notes += [*selection.notes, *subjects.notes, *self._about(revision, config), *about_rows]
        self._notes += [*counters.notes(), *Decisions(layout.source, two_way_now, db).notes(config, counters)]

    def _let_source_read(self, selection: Selection) -> None:
        """A table that is named comes back also if only the source's `except` has kept it out."""
        config, chosen = self._layout.config, selection.named
        own = (each for each in self._namings if each.system == self._layout.source)
        present = {each.entity: each.resource for each in own if each.entity in config.entities}
        named = [name for name, entity in config.entities.items() if present.get(name, entity.resource) in chosen]
        FlowTables(self._editor.toml, self._layout.source).let_in(named)
        self._read_again()

    def _refuse_unfit(self, subjects: LaterSubjects, gaining: list[str]) -> None:
        layout, path = self._layout, self._editor.path
        if not (subjects.old or subjects.new or subjects.missing):
            raise Rejected(f"{path} has no table of {layout.source} to copy. Name some with --tables.")
        if gaining and subjects.missing:
            raise Rejected(
                f"{layout.source} lacks the tables of these entities, so their ids cannot be chosen: "
                f"{listed(subjects.missing)}. Correct their `resource` in {path}, or take them out. {IF_RENAMED}"
            )
        own = (each for each in self._endings if each.system == layout.source)
        dropped = {*subjects.dropped, *(each.entity for each in own if each.is_entity and not each.replaces)}
        if gaining and (undecided := sorted(dropped.intersection(self._resumable))):
            raise Rejected(
                f"{layout.source} has dropped the tables of these entities, which would go on with unfit ids if the "
                f"tables returned: {listed(undecided)}. Answer the question about their copies, if `crdtsync hub "
                f"conflicts` has one. Or list the tables in `known_tables`, and take the entities out "
                f"of {path}."
            )
        if subjects.new and subjects.missing:
            raise Rejected(
                f"{layout.source} lacks the tables of these entities, so a table that seems new may be one of them: "
                f"{listed(subjects.missing)}. Correct their `resource` in {path}, or take them out. {IF_RENAMED}"
            )
        for name in gaining:
            if name in layout.targets and not directions.turning_entities(layout, name, layout.readers):
                raise Rejected(f"The flows of {name} select or transform what they write. Edit them in {path}.")

    # -- the targets

    def _place(self, revision: Revision) -> list[Target]:
        """Choose the ids, and fill `revision.targets`.  Returns the tables whose rows are merged for the first time."""
        layout, subjects = self._layout, revision.subjects
        named = {each.name for each in self._named}
        others = [name for name in layout.targets if name in named or name in layout.wildcards]
        is_needed = bool(subjects.new or subjects.followed or revision.selection.named)
        addresses = [lookup.address_of(layout.config, name) for name in others if is_needed or name in revision.turned]
        tables = {each.name: self._tables_of(each) for each in (*addresses, *self._added)}
        self._tables |= tables
        copies = [target_of(each, tables[each.name], self._source, subjects.followed) for each in addresses]
        copied = {each.subject.name for target in copies for each in target.placements if each.exists}
        subjects.drop([subject for subject in subjects.followed if subject.name not in copied])

        ids = self._usual_ids(revision)
        subjects.choose_ids(is_gaining=bool(revision.gaining), is_two_way=revision.is_two_way, usual_ids=ids)
        whole = [target_of(each, tables[each.name], self._source, subjects.all) for each in (*addresses, *self._added)]
        if not self._needs_followed(subjects, whole):
            subjects.drop(subjects.followed)
        revision.targets = [self._gained(revision, target) for target in whole]
        self._notes += migrations.leave_out_existing(revision.targets)
        pairs = zip(whole, revision.targets, strict=True)
        return [self._merged(revision, *pair) for pair in pairs if pair[0].address.name in revision.two_way]

    def _usual_ids(self, revision: Revision) -> Ids:
        """Ranges and local ids are never given up for interleaved ones."""
        config, names = self._layout.config, (self._layout.source, *revision.two_way)
        if not revision.gaining or (config.hub.sites and not has_interleaved_ids(config)):
            return interleaving.usual_ids(config, names)
        added = {each.name: each for each in self._added}
        databases = [added.get(name) or lookup.address_of(config, name) for name in names]
        if has_interleaved_ids(config) and self._layout.two_way_targets:
            choice = interleaving.join(databases, self._connect)
        else:
            is_open = all(each.ids in ("shared", "interleaved") for each in revision.subjects.all)
            choice = interleaving.choose(databases, self._connect, may_interleave=is_open)
        self._notes += choice.notes
        return choice.ids

    def _tables_of(self, address: Address) -> Sequence[TableDefinition]:
        with self._connect(address) as connector:
            if address.name not in self._layout.config.systems and isinstance(connector, NumbersRows):
                self._refuse_second_name(connector)
                self._notes += notes.about_copied_triggers(self._source, address, connector.numbering())
            elif (found := identify(connector)) and any(mark.system == address.name for mark in found.marks):
                self._filled.add(address.name)
            return connector.catalogue().tables()

    def _connect(self, address: Address) -> AbstractContextManager[Connector]:
        if address.name in self._layout.config.systems:
            return connected(self._layout.config, address.name)
        return connected_to(address, self._editor.path, insecure=self._request.insecure)

    def _refuse_second_name(self, connector: Connector) -> None:
        """A server has many addresses.  A SQLite file was recognised by its path."""
        config, kind = self._layout.config, connector.system.type
        systems = [name for name, each in config.systems.items() if each.type == kind != "sqlite"]
        if not systems or (found := identify(connector)) is None or not found.instance:
            return
        for name in systems:
            with suppress(NotFound), connected(config, name) as other:
                if (theirs := identify(other)) and (theirs.instance, theirs.ids) == (found.instance, found.ids):
                    raise Rejected(
                        f"{found.address} is the database that the file calls {name}. Pass that name instead."
                    )

    def _needs_followed(self, subjects: LaterSubjects, targets: list[Target]) -> bool:
        """Whether the entities that the hub has added would not do as they are."""
        followed = {subject.name: subject for subject in subjects.followed}
        if any(subject.ids != subjects.ids_before[name] for name, subject in followed.items()):
            return True
        if any(parent in followed for subject in subjects.new for parent in subject.foreign_keys.values()):
            return True
        for target in (each for each in targets if each.address in self._added):
            usual = {each.subject.name for each in target.placements if not (each.exists or text.flow_keys(each))}
            if not followed.keys() <= usual:
                return True
        return False

    def _gained(self, revision: Revision, target: Target) -> Target:
        """Return the target with only the tables that it does not get yet, and is to get."""
        layout, name = self._layout, target.address.name
        flows, is_named = layout.config.flows_of(name), any(each.name == name for each in self._named)
        present, used = {flow.entity for flow in flows}, {flow.resource.casefold(): flow.entity for flow in flows}

        def is_wanted(subject: Subject) -> bool:
            if subject.name not in layout.readers:
                return True
            if subject.name in present:
                return False
            is_usual = target.address in self._added and not layout.is_kept_from_all(subject.name)
            return is_usual or (is_named and subject.table.name in revision.selection.named)

        wanted = {subject.table.name for subject in revision.subjects.all if is_wanted(subject)}
        gained = Target(target.address, numbered=target.numbered)
        gained.left_out = {table: reason for table, reason in target.left_out.items() if table in wanted}
        for subject in revision.subjects.old if target.address in self._added else ():
            if subject.table.name not in wanted:
                gained.left_out[subject.table.name] = "no other database gets it, and --tables does not name it"
        for placement in (each for each in target.placements if each.subject.table.name in wanted):
            if entity := used.get(placement.resource.casefold()):
                reason = f"{placement.resource} is the table of the entity {entity} there"
                gained.left_out[placement.subject.table.name] = reason
            else:
                gained.placements.append(placement)
        return gained

    def _merged(self, revision: Revision, whole: Target, gained: Target) -> Target:
        """Return a two-way target with only the tables whose rows have to be compared with the source's."""
        name, followed = whole.address.name, revision.subjects.followed
        is_added = whole.address in self._added
        placements = [each for each in gained.placements if is_added or each.subject not in followed]
        if name in revision.turned:
            entities = directions.turning_entities(self._layout, name, self._layout.readers)
            turning = [each for each in gained.placements if each.subject in followed]
            turning += [each for each in whole.placements if each.subject.name in entities]
            if name in self._filled:  # the comparison can only change equal ids into local ones
                turning = [each for each in turning if each.subject.keeps_ids_apart and each.subject.is_numbered]
                turning = [dataclasses.replace(each, is_copy=True) for each in turning]
            placements += turning
        return dataclasses.replace(whole, placements=[each for each in placements if not each.subject.is_one_way])

    # -- notes

    def _about_directions(self) -> Iterator[str]:
        request, before = self._request, self._layout.two_way_targets
        if request.two_way:
            yield from (f"{each.name} is Delta Lake, which is only written." for each in self._named if each.is_lake)
        elif before and not request.one_way and request.targets:
            if staying := [each.name for each in self._named if each.name in before]:
                yield f"These databases stay two-way, unless you pass --one-way: {listed(staying)}."
            for address in (each for each in self._added if not each.is_lake):
                yield f"{address.name} only gets a copy. To make it two-way, pass: --to {address.name} --two-way"

    def _about(self, revision: Revision, config: HubConfig) -> Iterator[str]:
        layout, subjects = self._layout, revision.subjects
        if subjects.followed:
            names = listed([subject.table.name for subject in subjects.followed])
            yield (
                f"These tables have followed through `new_tables`, and now need an entity in the file: {names}. "
                "If you had taken one of them out by hand, remove its entity again."
            )
        yield from notes.loose_ends(subjects.all, among=subjects.new)
        for target in revision.targets:
            if target.address not in self._added:
                placements = [each for each in target.placements if each.subject not in subjects.followed]
                target = dataclasses.replace(target, placements=placements)
            yield from notes.about_target(target, two_way=target.address.name in revision.two_way)
        yield from notes.about_schemas(self._source, [each for each in revision.targets if each.address in self._added])
        yield from (notes.COPY_TURNS.format(name) for name in revision.turned if name in self._filled)
        yield from notes.about_lakes(layout.config, config)
        gaining = revision.gaining
        if gaining:
            yield from notes.about_locks([self._source, *(each for each in self._named if each.name in gaining)])
        for name in gaining:
            flows = (flow for flow in config.flows_of(name) if flow.entity not in subjects.dropped)
            if copied := [flow.resource for flow in flows if not config.two_way(flow)]:
                yield f"Changes of these tables in {name} do not reach {layout.source}: {listed(copied)}."
        written = [each.name for each in self._added] + [layout.source] * bool(gaining and not layout.two_way_targets)
        for name in written:
            flows = (flow for flow in config.flows_of(name) if flow.outbound and not flow.pii)
            if personal := [flow.entity for flow in flows if config.entities[flow.entity].has_personal_fields]:
                yield f"{name} gets no personal fields of {listed(personal)}, unless its flows have pii = true."
        if guarded := [name for name in written if is_database(config, name) and config.systems[name].guard_triggers]:
            yield notes.GUARDS.format(", ".join(guarded))
