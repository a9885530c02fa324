"""What the hub has stored about the table of a flow."""

from __future__ import annotations

import msgspec
from msgspec import Struct

from crdtsync.hub.rules.migrations.recopies import table_row_key
from crdtsync.hub.spec import Flow
from crdtsync.hub.store.state import State


class Known(Struct):
    """It is stored as a dict.  Columns have their first names; see `config/renames.py`."""

    is_ours: bool = False  # the hub has created it, or has set out to
    columns: list[str] = []  # at the last look that found it
    copied: dict[str, str] = {}  # those that its model has or has had, with the type that they first had there
    key: list[str] | None = None  # of its flow, when it was created or last followed its model; see `doubtful_keys.py`
    is_incomplete: bool = False  # it lacks values until all records are delivered again
    is_exact: bool = False  # it was created from the statements of its model
    refusal: str = ""  # why it was not, although it should have been
    rules: dict[str, str] = {}  # the digests of those that it has got otherwise, by their names in the table
    names: dict[str, list[str]] = {}  # the later names of its model's columns, and of its model; see `renaming.py`
    foreign_keys: dict[str, str] = {}  # those of its model, by their columns, with what they do; see `keys.py`
    unique_keys: list[str] = []  # likewise
    awaited_keys: list[str] = []  # the foreign keys that it gets after the first copy, by their columns
    awaited_unique_keys: list[str] = []  # likewise
    lacks_keys: bool = False  # from its creation until it has first had all its keys and indexes
    lost: list[str] = []  # the former `columns` that `lost_columns.py` has yet to see to

    @classmethod
    def load(cls, store: State, flow: Flow) -> Known:
        return msgspec.convert(store.rows.get(table_row_key(flow), {}), cls)

    def save(self, store: State, flow: Flow) -> None:
        if self != self.load(store, flow):
            store.rows.put(table_row_key(flow), msgspec.to_builtins(self))
