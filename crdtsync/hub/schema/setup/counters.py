"""Declares the columns of `--counters` as counters, and names the likely ones that a file does not declare."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from crdtsync.hub.config.ids import column_of, field_of, holds_rows
from crdtsync.hub.config.toml_text import TomlText
from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.schema.setup.likely_counters import NUMBERS, is_level, likely_counters
from crdtsync.hub.schema.setup.names import listed
from crdtsync.hub.spec import Flow, HubConfig


class SourceColumn(NamedTuple):
    table: TableDefinition
    column: Column
    flow: Flow | None  # None if the file does not read the table

    @property
    def name(self) -> str:
        return f"{self.table.name}.{self.column.name}"

    @property
    def field(self) -> str:
        return field_of(self.flow, self.column.name) if self.flow else ""

    def written_in(self, entities: Mapping[str, Any]) -> Any:
        """Return what a file's `entities` say about its field: a policy, a table of keys, or None."""
        return self.flow and entities.get(self.flow.entity, {}).get("fields", {}).get(self.field)


class Counters:
    """Finds counters among the columns of a file's source."""

    def __init__(
        self, config: HubConfig, source: str, tables: Mapping[str, Sequence[TableDefinition]], options: Sequence[str]
    ) -> None:
        """`tables` are by system, and `options` are the values of `--counters`.  Raises Rejected for a wrong one."""
        self._config, self._source = config, source
        self._tables = {(system, table.name): table for system, some in tables.items() for table in some}
        flows = {flow.resource: flow for flow in config.flows_of(source) if flow.inbound and holds_rows(config, flow)}
        self._columns = [
            SourceColumn(table, column, flows.get(table.name)) for table in tables[source] for column in table.columns
        ]
        patterns = [pattern.strip() for option in options for pattern in option.strip(", ").split(",")]
        matched = {each.name: each for pattern in patterns for each in self._matches(pattern)}
        self._skipped = {name: reason for name, each in matched.items() if (reason := self._obstacle(each))}
        self._chosen = [each for name, each in matched.items() if name not in self._skipped]

    def declared_in(self, text: str) -> str:
        """Return the text of the file with the counters."""
        if not self._chosen:
            return text
        toml, entities = TomlText(text), tomllib.loads(text)["entities"]
        for each in self._chosen:
            _write(toml, each, each.written_in(entities))
        return str(toml)

    def notes(self) -> Iterator[str]:
        """Yield what was declared."""
        if self._chosen:
            yield f"Counters, whose changes in all databases add up: {listed([each.name for each in self._chosen])}."
            yield from (f"{name} is no counter, since {reason}." for name, reason in self._skipped.items())

    def likely(self) -> list[str]:
        """Return the undecided two-way columns that look like counters, with the levels first."""
        assert self._config.written is not None
        entities, names = tomllib.loads(self._config.written.text).get("entities", {}), []
        tables = (table for (system, _), table in self._tables.items() if system == self._source)
        guessed = {f"{table.name}.{column.name}" for table in tables for column in likely_counters(table)}
        candidates = [each for each in self._columns if each.name in guessed and each not in self._chosen]
        for each in sorted(candidates, key=lambda each: not is_level(each.table, each.column)):
            if each.flow is not None and self._config.two_way(each.flow) and not self._obstacle(each):
                written, has_writer = each.written_in(entities) or {}, self._config.entities[each.flow.entity].writer
                if isinstance(written, dict) and "merge" not in written and not has_writer:
                    names.append(each.name)
        return names

    def _matches(self, pattern: str) -> list[SourceColumn]:
        """Return the columns that match a pattern.  Raises Rejected unless one of them can be a counter."""
        table, _, column = pattern.rpartition(".")
        if not (table and column):
            raise Rejected(f"--counters takes TABLE.COLUMN, as in 'stock.quantity,*.balance', and not {pattern!r}.")
        in_tables = [each for each in self._columns if each.table.name == table or fnmatchcase(each.table.name, table)]
        found = [each for each in self._columns if each.name == pattern]
        found = found or [each for each in in_tables if fnmatchcase(each.column.name, column)]
        if not found:
            usable = [each.name for each in in_tables or self._columns if not self._obstacle(each)]
            advice = f"These could be counters: {listed(usable)}." if usable else "Correct it, or leave it out."
            raise Rejected(f"--counters: {self._source} has no column that matches {pattern}. {advice}")
        if all(map(self._obstacle, found)):
            raise Rejected(
                f"{found[0].name} cannot be a counter, since {self._obstacle(found[0])}. "
                f"Correct that, or take {pattern} out of --counters."
            )
        return found

    def _obstacle(self, candidate: SourceColumn) -> str:
        """Return why a column cannot be a counter, or an empty string."""
        table, column, flow = candidate
        if flow is None:
            return table.unsupported or f"the file has no entity for {table.name} (--tables adds one)"
        entity, field = self._config.entities[flow.entity], candidate.field
        if column.kind not in NUMBERS:
            return f"its type is {column.declared or 'not declared'}, which is no number"
        if flow.is_keyless:
            return f"{table.name} has no key by which to find a row"
        if column.name in map(column_of, flow.key_paths) or any(column.name in key for key in table.keys):
            return "it is part of a key"
        is_reference = column.is_pointer or any(column.name in key.columns for key in table.foreign_keys)
        if is_reference or field in entity.foreign_keys or field in entity.loose_keys:
            return "it refers to another row"
        if column.generated or column.computed:
            return "the database generates its values"
        if not field:
            return "the file does not copy it"
        if field in entity.fields and entity.fields[field].merge == "ledger":
            return "it is a ledger, which counts each movement already"
        return self._obstacle_in_targets(flow.entity, field, column)

    def _obstacle_in_targets(self, entity: str, field: str, ours: Column) -> str:
        for flow in filter(self._config.two_way, self._config.flows_about(entity)):
            table = self._tables.get((flow.system, flow.resource))
            for theirs in table.columns if table else ():
                if field_of(flow, theirs.name) == field and not _can_hold(theirs, ours):
                    return f"its type is {theirs.declared} in {flow.system}, and {ours.declared} in {self._source}"
        return ""


def _can_hold(theirs: Column, ours: Column) -> bool:
    """Return whether a target's column takes the amounts of the source's.  SQLite keeps long decimals as text."""
    if theirs.dialect == "sqlite" and ours.kind == "decimal":
        return True
    return theirs.kind in NUMBERS and not (theirs.kind == "integer" and (ours.kind == "float" or ours.scale))


def _write(toml: TomlText, counter: SourceColumn, written: Any) -> None:
    """Set the field's policy, and keep its other keys."""
    assert counter.flow is not None
    entity, keys = counter.flow.entity, {"merge": "sum"}
    place = ("entities", entity, "fields", counter.field)
    if counter.column.kind == "decimal":
        keys["type"] = "decimal"
    if isinstance(written, dict):
        keys = {key: value for key, value in keys.items() if key != "type" or key not in written}
        toml.delete((*place, "order"))
        for key, value in keys.items():
            toml.set((*place, key), value)
    else:
        toml.set(place, keys)
