"""The model of a table: what the hub saw of it at its last look, in the same terms for every database."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec
from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.kit.migrations import TableIdentity
from crdtsync.hub.kit.spelling import key_text
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

MODELS = state.ROOT + "table-models/"  # + system/digest of the name: a `TableModel`
SEEN = state.ROOT + "seen-tables/"  # + system/digest: what release 0.4 has stored in their place


class RebuiltColumn(Struct, frozen=True):
    """Keeps the `FirstValues` of a column that a rebuild has added without a default."""

    digest: str = ""  # the `digest_of_value` that all rows had, or empty if they differed
    is_time_of_rebuild: bool = False


class TableModel(Struct):
    """It is stored as a dict."""

    table: TableDefinition
    identity: TableIdentity | None = None
    rules: list[str] = []  # digests of its checks, triggers and the like, if a copy has them too
    # The rest is its history.
    former_name: str = ""
    renamed_at: float = 0.0
    dropped_columns: list[str] = []
    new_columns: list[str] = []  # that `schema/new_tables/` has yet to look at
    is_missing: bool = False  # it has a flow, so its model outlasts it
    added_at: dict[str, float] = {}  # by column, when the hub noticed it, unless it was there at the first look
    returned_columns: list[str] = []  # that were dropped and added again, perhaps by an older dump
    replaced_columns: list[str] = []  # likewise, between two looks
    outlived_columns: list[str] = []  # the dropped ones that a younger column has outlived, which no older dump does
    rebuilt_columns: dict[str, RebuiltColumn] = {}  # by name, unless all rows had NULL in it

    @property
    def name(self) -> str:
        return self.table.name

    @property
    def columns(self) -> list[str]:
        return [column.name for column in self.table.columns]

    def continues(self, earlier: TableModel) -> bool:
        """Return whether the table is known to be the same one, and not to have been rebuilt."""
        return bool(self.identity and earlier.identity and self.identity.table == earlier.identity.table)


def digest_of_value(value: Any) -> str:
    """The value itself may be personal.  A flow that translates it back may give it another type."""
    return state.short_digest(key_text(value))


def load_models(store: State, system: str) -> dict[str, TableModel]:
    """By name."""
    models = (msgspec.convert(row, TableModel) for _, row in store.rows.items(f"{MODELS}{system}/"))
    return {model.name: model for model in models}


def former_names_of_release(store: State, system: str) -> dict[str, str]:
    """By name.  A table that release 0.4 has left out under a new name stays out."""
    return {row["name"]: row["former"] for _, row in store.rows.items(f"{SEEN}{system}/") if row["former"]}


def load_model(store: State, system: str, name: str) -> TableModel | None:
    row = store.rows.get(_row_key(system, name))
    return None if row is None else msgspec.convert(row, TableModel)


def model_in(read: Callable[[str, Callable[[bytes], Any]], Any], system: str, resource: str) -> TableModel | None:
    """Return the model of a flow's table, which the file may name with its schema or in capitals.

    `read` takes a row's key and its decoder.
    """
    names = (resource, resource.partition(".")[2], resource.lower(), resource.partition(".")[2].lower())
    return next(filter(None, (read(_row_key(system, name), _decode) for name in names)), None)


def _decode(row: bytes) -> TableModel:
    return msgspec.convert(codec.unpack(row), TableModel)


def store_models(store: State, system: str, before: Mapping[str, TableModel], now: Mapping[str, TableModel]) -> None:
    store.rows.delete_all([_row_key(system, name) for name in before if name not in now])
    for name, model in now.items():
        if model != before.get(name):
            store.rows.put(_row_key(system, name), msgspec.to_builtins(model))


def _row_key(system: str, name: str) -> str:
    return f"{MODELS}{system}/{state.short_digest(name)}"
