"""Makes the objects of a system like those of one model of the same kind, and says what it has to leave.

The hub stores the digest of each definition that it has copied.  So it can tell a migration of the model from what
somebody has done to the copy, and two servers need not spell a definition alike.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field, replace
from itertools import chain

from crdtsync.hub.kit.alterations import alterations_of, is_rule, is_unique_key
from crdtsync.hub.kit.catalogue import (
    NOT_NULL,
    Catalogue,
    CreatesAtOnce,
    ObjectId,
    SchemaObject,
    SchemaRefused,
    TableDefinition,
)
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.schema.tables.choice import Choice, Scope, lacking
from crdtsync.hub.schema.tables.dropped_objects import DroppedObjects
from crdtsync.hub.schema.tables.earlier_changes import EarlierChanges
from crdtsync.hub.schema.tables.leftovers import Leftovers, with_name
from crdtsync.hub.schema.tables.retries import Retries
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

STAND_IN = ""  # in place of the digest of a column that was refused, so that the keeper adds a plain one
KEY_KINDS = ("foreign key", "unique constraint", "index")
NUMBERING_KINDS = ("table", "sequence", "identity")  # each can bring a sequence, which must appear with its range
OMISSIONS_NAMED = 20
OBJECTS_TOGETHER = 500  # or a few more, since a transaction has only so many locks


class Listing:
    """The objects of a database, which are read again when its schema has changed."""

    def __init__(self) -> None:
        self.objects: dict[ObjectId, SchemaObject] = {}
        self._version = ""

    def refresh(self, catalogue: Catalogue | Description, *known: Collection[ObjectId]) -> bool:
        """Returns whether they have changed.  `known` has the objects of which they may be copies."""
        version, before = catalogue.schema_version(), self.objects
        if version and version == self._version:
            return False
        self.objects, self._version = by_id(catalogue.schema_objects(), *known), version
        return self.objects != before


def by_id(objects: Iterable[SchemaObject], *known: Collection[ObjectId]) -> dict[ObjectId, SchemaObject]:
    """Return the objects, each under the name of the one in `known` that it is a copy of."""
    return {each.id: each for each in (each.recognised(chain(*known)) for each in objects)}


class Copied:
    """The digests of the definitions that the hub has copied, or has set out to.  A table's are one row."""

    def __init__(self, store: State, system: str, model: str) -> None:
        self._store, self._prefix = store, f"{state.SCHEMAS}{state.digest(system, model)}/"
        rows = (row for _, row in store.rows.items(self._prefix))
        self.digests = {ObjectId(kind, name, table): digest for row in rows for kind, name, table, digest in row}

    def note(self, changes: dict[ObjectId, str | None]) -> None:
        """None forgets an object."""
        rows: dict[str, list[list[str]]] = {id.table: [] for id, new in changes.items() if self.digests.get(id) != new}
        if not rows:
            return
        self.digests = {id: digest for id, digest in (self.digests | changes).items() if digest is not None}
        for id, digest in self.digests.items():
            if id.table in rows:
                rows[id.table].append([*id, digest])
        for table, row in rows.items():
            self._store.rows.put(self._prefix + state.digest(table), row)
        self._store.node.sync()

    def note_rename(self, table: str, column: str, name: str) -> None:
        """Before a table or one of its columns gets a new name.  What does not come to exist is forgotten later."""
        changes: dict[ObjectId, str | None] = {}
        for id, digest in self.digests.items():
            if id.table == table or (id.kind == "foreign key" and not column):
                moved = id._replace(table=name) if id.table == table and not column else id
                changes |= {moved: digest, moved._replace(name=with_name(id.name, column or table, name)): digest}
                if id.table == table and not column and id.name.startswith(f"{table}_"):  # MySQL renames its own names
                    changes[moved._replace(name=name + id.name.removeprefix(table))] = digest
        self.note(changes)


@dataclass
class Pass:
    """What one call of `Copier.copy` knows."""

    catalogue: Catalogue
    choice: Choice
    unfilled: Collection[str]  # the tables that still wait for rows
    early: Collection[ObjectId]  # the rules that would refuse changes which are still on their way
    held: dict[ObjectId, ObjectId] = field(default_factory=dict)  # what is not made now, with the object at fault
    late_columns: dict[ObjectId | None, ObjectId] = field(default_factory=dict)  # by table.  Its later ones wait
    made: list[ObjectId] = field(default_factory=list)
    is_rehearsal: bool = False  # it only finds out what would be made if nothing were refused

    def late_keys(self) -> dict[ObjectId, ObjectId]:
        """Return the keys and indexes that are held by themselves or by another key.  Those left out never come."""
        wanted = ((id, cause) for id, cause in self.held.items() if id not in self.choice.obstacles)
        return {id: cause for id, cause in wanted if id.kind in KEY_KINDS and cause.kind in KEY_KINDS}


class Copier:
    def __init__(self, store: State, system: str, model: str) -> None:
        self._system, self._model_system = system, model
        self._model, self._target, self._copied = Listing(), Listing(), Copied(store, system, model)
        self._retries, self._dropped = Retries[ObjectId](store.clock), DroppedObjects(store.clock)
        self._held: dict[ObjectId, ObjectId] = {}
        self._late_keys: dict[ObjectId, ObjectId] = {}  # see `Pass.late_keys`
        self._settled: tuple[Scope, set[str]] | None = None  # of the last pass, unless a schema has changed since
        self._undropped: dict[ObjectId, SchemaRefused] = {}  # the rules that the model has given up
        self._has_unwanted_index = False  # which the copy has refused to drop
        self.awaits_changes = False  # a rule can be made once the changes from before it have arrived
        self.converted: set[ObjectId] = set()  # the columns that `conversions` sees to, whose refusals are expected
        self.large_tables: set[str] = set()  # whose unique keys wait for their rows too; see `awaited_keys.py`
        self._warnings: list[str] = []
        self.notes: list[str] = []  # for the status, about what needs nobody's attention

    @property
    def warnings(self) -> list[str]:
        return [*filter(None, map(self._about_refusal, self._retries.refusals)), *self._warnings]

    @property
    def is_retry_due(self) -> bool:
        return self._retries.is_any_due or self._dropped.retries.is_any_due

    @property
    def is_blocked(self) -> bool:
        """Whether the copy may refuse or delete rows that its model keeps, while the hub tries to correct that."""
        passing = (id for id, each in self._retries.refusals.items() if each.error.is_passing)
        refused = (id for id in passing if id in self._target.objects)
        unexpected = (self._target.objects[id] for id in refused if id not in self.converted)
        return bool(self._undropped) or any(each.id.kind == "column" or is_rule(each) for each in unexpected)

    @property
    def tables_lacking_keys(self) -> dict[str, str]:
        """Those with a key or an index that is yet to be made, each with the warning about its refusal, if any."""
        tables: dict[str, str] = {}
        for id, cause in self._late_keys.items():
            if id not in self._target.objects:
                tables[id.table] = tables.get(id.table) or self._about_refusal(cause)
        return tables

    def note_rename(self, table: str, column: str, name: str) -> None:
        self._copied.note_rename(table, column, name)

    def listings(self) -> tuple[dict[ObjectId, SchemaObject], dict[ObjectId, SchemaObject], Copied]:
        """Return the objects of the model and of the copy, as of the last `refresh`, and what the hub has copied."""
        return self._model.objects, self._target.objects, self._copied

    def columns_beyond(self, tables: Mapping[str, TableDefinition]) -> set[ObjectId]:
        """The columns that the model has gained since these of its tables were read."""
        ids = (id for id in self._model.objects if id.kind == "column" and id.table in tables)
        return {id for id in ids if not tables[id.table].column(id.name)}

    def refresh(self, catalogue: Catalogue, model: Description) -> bool:
        """Returns whether the system's own schema is new to it."""
        if self._model.refresh(model):
            self._unsettle()
        if has_changed := self._target.refresh(catalogue, self._model.objects, self._copied.digests):
            self._unsettle()
        return has_changed

    def _unsettle(self) -> None:
        self._settled = None
        self._retries.shorten_pauses()
        self._dropped.retries.shorten_pauses()

    def can_copy(self, table: str) -> bool:
        return ObjectId.of_table(table) in self._model.objects

    def with_broken_references(self, tables: Collection[str], scope: Scope, model: Description) -> set[str]:
        """Those that cannot be created without a foreign key which would refuse some of their rows, as in SQLite."""
        objects = self._model.objects.values() if tables else ()
        inside = Counter(each.id.table for each in objects if each.id.kind == "foreign key" and each.part_of)
        return {name for name in tables if inside[name] and inside[name] != scope.sound_references(name, model)}

    def is_coming(self, id: ObjectId) -> bool:
        """Whether an object that was not made will be, without anybody's help."""
        refusal = self._retries.refusals.get(self._held.get(id, id))
        return refusal is not None and refusal.error.is_passing

    def reason_against(self, id: ObjectId) -> str:
        """Why an object was not made."""
        cause = self._held.get(id, id)
        refusal = self._retries.refusals.get(cause)
        reason = str(refusal.error) if refusal else "it is not copied"
        return reason if cause == id else f"it needs the {cause}, but {reason}"

    def plan(self, scope: Scope) -> Iterator[tuple[str, ObjectId, str]]:
        """What `copy` would do: ("copy" or "replace", the object, ""), or ("omit", the object, the reason)."""
        present = self._target.objects
        choice = Choice(list(self._model.objects.values()), present, scope)
        yield from (("copy", each.id, "") for each in lacking(choice.wanted, present))
        for each in choice.wanted:
            if each.id in present and present[each.id].definition != each.definition and self._has_changed(each):
                yield "replace", each.id, ""
        for id, obstacle in choice.left_out().items():
            yield "omit", id, f"it needs a whole copy of the {obstacle}"

    def copy(
        self,
        catalogue: Catalogue,
        scope: Scope,
        unfilled: set[str],
        earlier: EarlierChanges,
        finish: Callable[[], None],
    ) -> list[ObjectId]:
        """Returns the objects that it has created or changed.  Call `refresh` first.

        `finish` is called before others can see new tables and sequences.
        """
        if self._settled == (scope, unfilled) and not (
            self.is_retry_due or self._undropped or self._has_unwanted_index or self.awaits_changes
        ):
            return []
        self.large_tables &= unfilled
        removed = self._follow_leftovers(catalogue, scope)
        present = self._target.objects
        choice = Choice(list(self._model.objects.values()), present, scope)
        self._note(choice.wanted)
        self._held, self._late_keys, self._settled, self.awaits_changes = {}, {}, None, False
        new = {each.id for each in lacking(choice.wanted, present)}
        gaining = {id.table for id in new if id.kind == "column"}
        due = [each for each in choice.wanted if each.id not in present or self._has_changed(each)]
        sparing = {each.id: _flows_needed_by(each.id, choice, scope) for each in due if each.spares_old_rows}
        work = Pass(catalogue, choice, unfilled | gaining, earlier.awaited_by(sparing), dict(choice.obstacles))
        for objects, are_together in _batches(due, new):
            with catalogue.one_change() if are_together else nullcontext():
                made_before = len(work.made)
                if not (are_together and self._make_at_once(work, objects, new)):
                    self._make_all(work, objects, new)
                if are_together and len(work.made) > made_before:
                    finish()
        self._retries.keep_only(lambda id: work.held.get(id) == id)
        outdated = [present[each.id] for each in due if each.id in present and self._is_in_the_way(work, each)]
        removed += self._drop(catalogue, outdated)
        absent: dict[ObjectId, str | None] = {id: None for id in self._retries.refusals if id not in present}
        absent |= {id: STAND_IN for id in new if id.kind == "column" and id in work.held}
        self._copied.note(absent | {id: _digest(self._model.objects[id]) for id in work.made})
        removed += self._drop_ordinary_indexes(catalogue, scope)
        self._held, self._late_keys, self._settled = work.held, work.late_keys(), (replace(scope), unfilled)
        self._warnings = list(self._about_namesakes(choice))
        self._warnings += [*self._about_triggers(choice, scope), *self._about_leftovers(scope, removed)]
        self.notes = [*self._about_omissions(choice), *self._dropped.notes(self._system, self._model_system)]
        if work.made:
            log.info("%s: copied from %s: %s", self._system, self._model_system, summary(work.made))
        return [*work.made, *removed]

    def _follow_leftovers(self, catalogue: Catalogue, scope: Scope) -> list[ObjectId]:
        """Rename what the model has renamed, and drop what it has given up.  Returns those objects."""
        self._undropped, renamed = {}, []
        for old, new in self._leftovers(scope).renamed():
            self._copied.note({new.id: self._copied.digests[old.id]})
            with suppress(SchemaRefused):  # then it counts as a dropped object and a new one
                alterations_of(catalogue).rename_object(old, new)
                renamed.append(new.id)
        if renamed:
            self._read_target(catalogue)
        if dropped := self._drop(catalogue, list(self._leftovers(scope).given_up())):
            self._read_target(catalogue)
        model, present = self._model.objects, self._target.objects
        if others := self._dropped.follow(alterations_of(catalogue), model, present, self._copied.digests, scope):
            log.info("%s: dropped as in %s: %s", self._system, self._model_system, summary(others))
            self._read_target(catalogue)
        return [*renamed, *dropped, *others]

    def _drop_ordinary_indexes(self, catalogue: Catalogue, scope: Scope) -> list[ObjectId]:
        """They go after the new ones have come, which may replace them.  No row waits if the copy refuses."""
        indexes, dropped, self._has_unwanted_index = self._leftovers(scope).ordinary_indexes(), [], False
        for each in indexes:
            try:
                catalogue.forget()
                alterations_of(catalogue).drop_object(each)
                dropped.append(each.id)
            except SchemaRefused:
                self._has_unwanted_index = True
        if dropped:
            log.info("%s: dropped as in %s: %s", self._system, self._model_system, summary(dropped))
        return dropped

    def _leftovers(self, scope: Scope) -> Leftovers:
        return Leftovers(self._model.objects, self._target.objects, list(self._copied.digests), scope)

    def _read_target(self, catalogue: Catalogue) -> None:
        catalogue.forget()
        self._target.refresh(catalogue, self._model.objects, self._copied.digests)

    def _is_in_the_way(self, work: Pass, wanted: SchemaObject) -> bool:
        """Whether it is a changed rule that has to wait for rows, which its earlier form may refuse."""
        is_waiting = wanted.id in work.held and (wanted.id not in self._retries.refusals or self.is_coming(wanted.id))
        return is_waiting and is_rule(wanted) and wanted.id.kind not in ("foreign key", "trigger", "rule")

    def _drop(self, catalogue: Catalogue, rules: list[SchemaObject]) -> list[ObjectId]:
        dropped = []
        for each in rules:
            try:
                alterations_of(catalogue).drop_object(each)
                dropped.append(each.id)
            except SchemaRefused as error:
                self._undropped[each.id] = error
        if dropped:
            log.info("%s: dropped as in %s: %s", self._system, self._model_system, summary(dropped))
        return dropped

    def _note(self, wanted: Sequence[SchemaObject]) -> None:
        """What is about to be created, or is like its model already, is the hub's to change from now on."""
        present, model = self._target.objects, self._model.objects
        changes: dict[ObjectId, str | None] = {
            id: None for id in self._copied.digests if id not in model and id not in present
        }
        for each in wanted:
            if each.id not in present or present[each.id].definition == each.definition:
                changes[each.id] = _digest(each)
        self._copied.note(changes)

    def _has_changed(self, wanted: SchemaObject) -> bool:
        if wanted.id.kind == "trigger" and not wanted.definition:  # MySQL has none to show while a guard is being set
            return False
        return self._copied.digests.get(wanted.id) not in (None, _digest(wanted))

    def _make_at_once(self, work: Pass, objects: list[SchemaObject], new: set[ObjectId]) -> bool:
        """Try `_make_all` in one request.  If that fails, nothing has changed."""
        if not isinstance(work.catalogue, CreatesAtOnce) or any(each.id in self._target.objects for each in objects):
            return False
        plan = replace(work, held=dict(work.held), late_columns=dict(work.late_columns), made=[], is_rehearsal=True)
        self._make_all(plan, objects, new)
        by_id = {each.id: each for each in objects}
        if not (plan.made and work.catalogue.create_at_once([by_id[id] for id in plan.made])):
            return False
        work.held, work.late_columns, work.made = plan.held, plan.late_columns, work.made + plan.made
        return True

    def _make_all(self, work: Pass, objects: list[SchemaObject], new: set[ObjectId]) -> None:
        for each in objects:
            is_column = each.id.kind == "column"
            ahead = work.late_columns.get(each.part_of) if is_column else None
            if cause := next((work.held[need] for need in each.needs if need in work.held), ahead):
                work.held[each.id] = cause
            elif each.id not in new and each.id not in self._target.objects:
                continue  # it has come with its whole
            elif self._waits(work, each) or not self._make(work, each):
                work.held[each.id] = each.id
                if is_column and self.is_coming(each.id):
                    work.late_columns[each.part_of] = each.id

    def _waits(self, work: Pass, wanted: SchemaObject) -> bool:
        is_late_key = wanted.id.table in self.large_tables and is_unique_key(wanted)
        if (wanted.waits or is_late_key) and work.unfilled:
            tables = work.choice.tables_needed_by(wanted.id)
            if not tables or not tables.isdisjoint(work.unfilled):
                self._retries.refusals.pop(wanted.id, None)
                return True
        if wanted.id in work.early:
            self.awaits_changes = True
            return True
        return self._retries.must_wait(wanted.id)

    def _make(self, work: Pass, wanted: SchemaObject) -> bool:
        try:
            if present := self._target.objects.get(wanted.id):
                work.catalogue.update_object(wanted, present)
            elif not work.is_rehearsal:
                work.catalogue.create_object(wanted)
        except SchemaRefused as error:
            self._retries.note(wanted.id, error)
            return False
        work.made.append(wanted.id)
        return True

    # -- warnings

    def _about_refusal(self, id: ObjectId) -> str:
        """Empty unless the object was refused, and a person should know."""
        refusal = self._retries.refusals.get(id)
        if refusal is None or id in self.converted or not refusal.deserves_warning:
            return ""
        verb = "changed" if id in self._target.objects else "created"
        return (
            f"The {id} cannot be {verb} in {self._system} as it is in {self._model_system}: {refusal.error}. "
            "Remove the cause, or run the migration there yourself."
        )

    def _about_namesakes(self, choice: Choice) -> Iterator[str]:
        for id in (each.id for each in choice.wanted):
            if id in self._target.objects and id not in self._copied.digests:
                yield (
                    f"The {id} in {self._system} is not the hub's, and differs from that in {self._model_system}. "
                    "Make them equal, or drop it so that the hub copies it."
                )

    def _about_omissions(self, choice: Choice) -> Iterator[str]:
        if omitted := choice.omitted():
            names = ", ".join(map(str, omitted[:OMISSIONS_NAMED]))
            rest = f", and {len(omitted) - OMISSIONS_NAMED:,} more" if len(omitted) > OMISSIONS_NAMED else ""
            yield f"Not copied from {self._model_system} to {self._system}: {names}{rest}."

    def _about_triggers(self, choice: Choice, scope: Scope) -> Iterator[str]:
        """Where an application writes, the lack of a trigger changes what it does."""
        for id, obstacle in choice.left_out().items():
            if id.kind == "trigger" and id.table and scope.likenesses[id.table].flow.inbound:
                yield (
                    f"The {id} is not copied to {self._system}, since it needs the {obstacle}. Add that to the hub "
                    "file, or create it there."
                )

    def _about_leftovers(self, scope: Scope, removed: Collection[ObjectId]) -> Iterator[str]:
        """The keeper sees to columns, and removes NOT NULL.  What needs another leftover goes with that.

        So does the sequence of a column that is kept.
        """
        present = self._target.objects
        left = {id for id in self._copied.digests if id in present and id not in self._model.objects}
        of_kept = {need for id in left if id.kind == "column" for need in present[id].needs if need.kind == "sequence"}
        for id in sorted(left.difference(of_kept, removed, self._dropped.handled)):
            is_in_scope = id.kind not in ("column", NOT_NULL) and (not id.table or id.table in scope.exact)
            if error := self._undropped.get(id):
                if not error.is_passing:
                    yield (
                        f"The {id} is no longer in {self._model_system}, but cannot be dropped from {self._system}: "
                        f"{error}. Drop it yourself. The rows of its table wait until then."
                    )
            elif is_in_scope and left.isdisjoint(present[id].needs):
                yield (
                    f"The {id} is no longer in {self._model_system}, but still in {self._system}. "
                    "Drop it yourself once nothing needs it."
                )


def _flows_needed_by(id: ObjectId, choice: Choice, scope: Scope) -> list[Flow]:
    """Those that write an object's tables.  A domain's constraint, or a partition's, may concern any."""
    tables = choice.tables_needed_by(id) & scope.likenesses.keys()
    return [scope.likenesses[name].flow for name in tables or scope.likenesses]


def _batches(due: Sequence[SchemaObject], new: Collection[ObjectId]) -> Iterator[tuple[list[SchemaObject], bool]]:
    """With whether they are created together.  A new table appears with all that refuses or completes its rows."""
    joint: dict[ObjectId, SchemaObject] = {}
    begun: set[ObjectId | None] = set()  # the tables with such a column, which their later ones must follow
    for each in due:
        is_column = each.id.kind == "column"
        is_first = each.id.kind in NUMBERING_KINDS and each.id in new
        if is_first or (is_column and each.part_of in begun) or not joint.keys().isdisjoint(each.needs):
            joint[each.id] = each
            begun.update([each.part_of] if is_column else [])
    yield [each for each in due if each.id not in joint], False
    batch: list[SchemaObject] = []
    count = 0
    for each in joint.values():
        if each.id.kind == "table" and count >= OBJECTS_TOGETHER:
            yield batch, True
            batch, count = [], 0
        batch.append(each)
        count += each.id in new
    if batch:
        yield batch, True


def _digest(each: SchemaObject) -> str:
    return state.digest(each.definition)


def summary(ids: Sequence[ObjectId]) -> str:
    """A few objects by name, or many by their kinds."""
    if len(ids) <= 5:
        return ", ".join(map(str, ids))
    return ", ".join(f"{kind} ({count})" for kind, count in Counter(id.kind for id in ids).items())
