"""How a table differs from its model, and what a person should do about it.  Nothing here calls a system."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.spec import HubConfig


class Differences:
    """`copied` has the columns that were copied at the last look, with the type that each first had in the model.

    A table that `is_exact` has the very columns of its model, and the `copier` follows their types.
    """

    def __init__(
        self,
        config: HubConfig,
        likeness: Likeness,
        table: TableDefinition,
        copied: dict[str, str],
        *,
        is_exact: bool = False,
    ) -> None:
        self._likeness, self._table, self._copied, self._is_exact = likeness, table, copied, is_exact
        self._wanted = {column.name: column for column in (likeness.model if is_exact else likeness.table()).columns}
        self._untranslated = dict(untranslated(config, likeness))
        followed = config.followed.get(likeness.model_flow.system)
        self._gets_references = bool(followed and followed.new_tables)  # the hub lists a new one by itself
        self._dropped = [name for name in copied if name not in self._wanted and table.column(name)]
        self.lacking = [name for name in self._wanted if not table.column(name) and name not in self._untranslated]

    def copied(self) -> dict[str, str]:
        """For the next look."""
        kept = {name: declared for name, declared in self._copied.items() if self._table.column(name)}
        return self._likeness.declared_types() | kept

    def needlessly_required(self) -> list[Column]:
        """The columns that are NOT NULL, although new rows may come without a value for them."""
        optional = {*self._dropped, *(name for name, column in self._wanted.items() if column.nullable)}
        optional -= {*self._table.primary_key, *(column.name for column in self._table.columns if column.generated)}
        return [column for column in self._table.columns if column.name in optional and not column.nullable]

    def warnings(self, converted: Collection[str] = ()) -> Iterator[str]:
        """`conversions` sees to the `converted` columns, and `dropped_columns` to those that the model has dropped."""
        flow, reader = self._likeness.flow, self._likeness.model_flow
        place = f"{flow.resource} in {flow.system}"
        for name, parent in () if self._gets_references else self._untranslated.items():
            yield (
                f"The column {name!r} of {place} would hold local ids of {parent}. To have it copied, add it to "
                f"`foreign_keys` in [entities.{flow.entity}]."
            )
        for name in self.lacking:
            yield f"The table {place} has no column {name!r}, so it is not copied. Add it, or give the flow a `map`."
        for name in self._dropped:
            is_left_out = (flow.map or reader.map) and self._likeness.model.column(name)  # by the file, on purpose
            if not (is_left_out or self._likeness.is_dropped(flow.first_name(name))):
                yield f"The column {name!r} of {place} is no longer copied. Drop it yourself once nothing needs it."
        if numeric := self._unfit_for_hub_keys():
            yield (
                f"The table {place} has numbers in {', '.join(numeric)}, but local ids can be texts such as till-7. "
                "Move its folder away, and the hub creates and fills it again. Or give its flow a new `resource`."
            )
        for column, model in (each for each in self.too_narrow() if each[0].name not in converted):
            yield (
                f"The column {column.name!r} of {place} is {column.declared}, but has become {model.declared} in "
                f"{reader.system}. The hub does not make this change. Alter the column, so that all values fit."
            )

    def _unfit_for_hub_keys(self) -> list[str]:
        likeness = self._likeness
        ours = {name for source, name in likeness.names().items() if source in likeness.with_hub_keys}
        return [column.name for column in self._table.columns if column.name in ours and column.kind != "text"]

    def note_widened(self, model: Column) -> None:
        self._copied = self._copied | {model.name: model.declared}

    def too_narrow(self) -> Iterator[tuple[Column, Column]]:
        """The columns whose models have got a type with other values, each with its model."""
        flow = self._likeness.flow
        for column in () if self._is_exact else self._table.columns:
            model = self._wanted.get(column.name)
            if (
                model
                and model.declared != self._copied.get(column.name, model.declared)
                and _is_narrower(column, model)
                and not (flow.schema == "whole" and model.declared.startswith("enum("))  # its values follow
            ):
                yield column, model


def untranslated(config: HubConfig, likeness: Likeness) -> Iterator[tuple[str, str]]:
    """(column, entity) for each reference that would point to the wrong row, since the hub file does not list it."""
    reader, names = likeness.model_flow, likeness.names()
    paths = [reader.map.get(name, "") for name in reader.foreign_keys]
    listed = {*map(reader.column_for, reader.foreign_keys), *sql.columns_in(paths)}
    for key in likeness.model.foreign_keys:
        if key.columns[0] in names and key.columns[0] not in listed:
            for parent in config.flows_of(reader.system):
                is_local = parent.resource == key.table and config.entities[parent.entity].ids == "local"
                if is_local and tuple(sql.key_columns(parent)) == key.referenced:
                    yield names[key.columns[0]], parent.entity


def _is_narrower(column: Column, model: Column) -> bool:
    """Whether a column may refuse or round values of its model."""
    if column.dialect == "sqlite" and column.kind != "decimal":  # it takes any value
        return False
    if column.kind != model.kind:
        return column.kind != "text" or column.size is not None
    if column.kind in ("time", "datetime"):
        return (model.scale or 0) > (6 if column.scale is None else column.scale)
    if column.size is None or column.kind not in ("text", "bytes", "integer", "float", "decimal"):
        return False
    return model.size is None or model.size > column.size or (model.scale or 0) > (column.scale or 0)
