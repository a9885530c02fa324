"""Gives the tables that are no exact copies the indexes, checks and enums of their models, and follows those.

The hub stores a digest of each rule that it has added.  So it replaces a rule that has changed in the model, and does
not add one again that somebody has dropped from the copy.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace

import msgspec

from crdtsync.hub.connectors.sql.ddl import name_of
from crdtsync.hub.kit.alterations import alterations_of
from crdtsync.hub.kit.catalogue import Catalogue, Column, SchemaRefused, TableDefinition
from crdtsync.hub.kit.rules import Rule
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.schema.tables.keys import key_id
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import has_had_first_copy
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

RETRY_SECONDS = 10.0  # after a refusal, or longer if the attempt was slow
REST_FACTOR = 25
WAITING = ("index", "stamp")  # until the first copy, which they would slow down


def detailed(likeness: Likeness, model: Description, *, is_fitted: bool) -> Likeness:
    """Return it with all that its flow asks for."""
    if likeness.flow.schema != "whole":
        return likeness
    return replace(likeness, model=model.detailed(likeness.model, is_fitted=is_fitted))


def without_triggers(likenesses: Sequence[Likeness], model: Description) -> list[Likeness]:
    """A column that a trigger of the model fills may be null.  A row from the copy gets its value from that trigger."""
    two_way = (each for each in likenesses if each.flow.schema == "whole" and each.flow.inbound)
    names = {each.model_flow.resource: each.model.name for each in two_way}
    triggers = model.triggers().triggers if names else []
    filled = {(names.get(each.table), name) for each in triggers if "INSERT" in each.events for name in each.stamps}

    def optional(table: TableDefinition, column: Column) -> Column:
        is_filled = (table.name, column.name.lower()) in filled
        is_needed = column.default or column.name in table.primary_key
        return replace(column, nullable=True) if is_filled and not is_needed else column

    return [
        replace(each, model=replace(each.model, columns=tuple(optional(each.model, one) for one in each.model.columns)))
        for each in likenesses
    ]


@dataclass
class _Pass:
    """The last one over a table."""

    circumstances: object
    version: str  # of the copy's schema.  Another one may end a refusal
    known: Known  # as the pass has left it
    warnings: list[str] = field(default_factory=list)
    retry_at: float | None = None
    has_changed_table: bool = False
    is_blocked: bool = False  # the table still has a rule that its model has given up

    def is_current(self, new: _Pass, now: float) -> bool:
        if (self.circumstances, self.known) != (new.circumstances, new.known):
            return False
        return self.retry_at is None or (now < self.retry_at and self.version == new.version)


class Rules:
    """Follows the rules for the tables of one system."""

    def __init__(self, store: State) -> None:
        self._store, self._clock = store, store.clock
        self._passes: dict[str, _Pass] = {}  # by flow

    @property
    def is_used(self) -> bool:
        return bool(self._passes)

    def warnings(self, likeness: Likeness) -> list[str]:
        return self._passes[likeness.flow.name].warnings

    def is_blocked(self, likeness: Likeness) -> bool:
        return self._passes[likeness.flow.name].is_blocked

    def is_due(self, versions: Sequence[str], likeness: Likeness, seen: TableDefinition) -> bool:
        """Return whether a table needs a pass.  The keeper has `seen` it before it made its own changes.

        `versions` are those of the schemas of the system and of its models.  A change of another table of the system,
        of which a first copy makes many, calls for no pass.
        """
        last = self._passes.get(likeness.flow.name)
        return not (last and last.is_current(self._new_pass(versions, likeness, seen), self._clock.monotonic()))

    def _new_pass(self, versions: Sequence[str], likeness: Likeness, seen: TableDefinition) -> _Pass:
        is_filled, known = has_had_first_copy(self._store, likeness.flow), Known.load(self._store, likeness.flow)
        return _Pass((versions[1:], likeness.model, seen, is_filled), versions[0], known)

    def follow(
        self, catalogue: Catalogue, model: Likeness, versions: Sequence[str], likeness: Likeness, seen: TableDefinition
    ) -> bool:
        """Make a pass, and return whether it has changed the table.  `model` is the `detailed` likeness."""
        flow, began, now = likeness.flow, self._clock.monotonic(), self._new_pass(versions, likeness, seen)
        is_filled, known = has_had_first_copy(self._store, flow), now.known
        if (table := catalogue.table(flow.resource)) is not None:
            whole = replace(model.table(), foreign_keys=table.foreign_keys)
            wanted = {name_of(rule, table): rule for rule in catalogue.closest(whole).rules}
            added = {name: known.rules[name] for name in wanted if name in known.rules}
            needs_present = known.rules.keys() - wanted.keys() or (known.is_exact and wanted.keys() != added.keys())
            present = catalogue.detailed(table).rules if needs_present else ()
            for name in sorted(known.rules.keys() - wanted.keys()):
                rule = next((each for each in present if each.name.lower() == name.lower()), None)
                if not self._drop(catalogue, likeness, name, rule, now):
                    added[name] = known.rules[name]
            exact = [rule for rule in present if known.is_exact and rule.name not in known.rules]
            for name, rule in wanted.items():
                is_due = (is_filled or rule.kind not in WAITING) and all(map(table.column, rule.columns()))
                if (
                    not is_due
                    or _is_awaited(rule, flow, known)
                    or added.get(name) == (digest := state.digest(repr(rule)))
                ):
                    continue
                is_there = name not in added and (_is_there(rule, table) or _is_among(rule, exact))
                if is_there or self._put(catalogue, likeness, rule, now):
                    added[name] = digest
                elif name in added and self._drop(catalogue, likeness, name, rule, now):
                    del added[name]  # the old version could refuse the very changes that make the rows fit the new one
            now.known = msgspec.structs.replace(known, rules=added)
            now.known.save(self._store, flow)
        if now.retry_at is not None:
            now.retry_at = began + max(RETRY_SECONDS, REST_FACTOR * (self._clock.monotonic() - began))
        self._passes[flow.name] = now
        return now.has_changed_table

    def _drop(self, catalogue: Catalogue, likeness: Likeness, name: str, rule: Rule | None, now: _Pass) -> bool:
        """Returns whether it is gone.  No row waits for an ordinary index."""
        flow = likeness.flow
        leftover = f"The table {flow.resource} in {flow.system} still has {rule or name}, which it no longer gets from"
        try:
            alterations_of(catalogue).drop_rule(flow.resource, name)
        except SchemaRefused as error:
            now.retry_at = 0.0
            now.is_blocked |= rule is None or rule.kind != "index"
            now.warnings.append(f"{leftover} {flow.table_like}, and cannot lose it: {error}. Drop it yourself.")
            return False
        now.has_changed_table = True
        return True

    def _put(self, catalogue: Catalogue, likeness: Likeness, rule: Rule, now: _Pass) -> bool:
        flow = likeness.flow
        try:
            catalogue.put_rule(flow.resource, rule)
        except SchemaRefused as error:
            now.retry_at = 0.0
            now.warnings.append(
                f"The table {flow.resource} in {flow.system} cannot get {rule} that it has in {flow.table_like}: "
                f'{error}. Remove the cause, or give its flow schema = "columns".'
            )
            return False
        log.debug("%s: gave the table %s %s", flow.system, flow.resource, rule)
        now.has_changed_table = True
        return True


def lacking_rules(catalogue: Catalogue, whole: TableDefinition, table: TableDefinition, known: Known) -> list[Rule]:
    """Return the rules of the `detailed` table `whole` that the hub has yet to add to its copy, for a plan."""
    wanted = catalogue.closest(replace(whole, foreign_keys=table.foreign_keys)).rules if not known.is_exact else []
    return [rule for rule in wanted if name_of(rule, table) not in known.rules and not _is_there(rule, table)]


def _is_awaited(rule: Rule, flow: Flow, known: Known) -> bool:
    """Whether it is a unique key that `awaited_keys` is yet to add."""
    return rule.kind == "unique index" and key_id(flow, rule.plain_columns) in known.awaited_unique_keys


def _is_there(rule: Rule, table: TableDefinition) -> bool:
    """A table is created with its keys, and with an index for each foreign key."""
    indexed = [*table.keys, *(key.columns for key in table.foreign_keys if rule.kind == "index")]
    return rule.kind in ("index", "unique index") and rule.plain_columns in indexed


def _is_among(rule: Rule, others: Iterable[Rule]) -> bool:
    """Under any name."""
    return any((each.kind, each.parts, each.condition) == (rule.kind, rule.parts, rule.condition) for each in others)
