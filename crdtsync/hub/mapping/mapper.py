"""Translates between a system's shape of a record and the entity's fields, for one flow."""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.expressions import MISSING
from crdtsync.hub.kit.json_null import as_none
from crdtsync.hub.kit.spelling import EMPTY_KEY, joined_key, key_text, split_key
from crdtsync.hub.kit.triggers import FlowChecks
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.offers import offers_of, ruled_fields
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.values import plain
from crdtsync.hub.spec import COPIES, Flow
from crdtsync.hub.store.pieces import has_references
from crdtsync.hub.store.pii import is_sealed
from crdtsync.hub.store.state import KEY_BYTES_MAX
from crdtsync.support import abbreviations

NULL_PART = "null"  # of the key of a row in a table without one, where only a local id can stand


class Columns(NamedTuple):
    """Where a system has a record's key and fields, if each is a top-level column.  Such a flow has compiled stages."""

    key: tuple[str, ...]
    fields: dict[str, str] | None  # None: every other column is a field of the same name


class Mapper:
    """A flow's `key`, `map`, `where` and transforms."""

    def __init__(self, flow: Flow, fields: Fields) -> None:
        self.flow, self.fields, self._copies_table = flow, fields, flow.copies_table
        self._keys = [expressions.getter(path) for path in flow.key_paths]
        self._key_paths = [expressions.plain_path(path) or () for path in flow.key_paths]
        self._key_columns = {path[0] for path in self._key_paths if len(path) == 1}
        self._only_key = self._key_paths[0][0] if list(map(len, self._key_paths)) == [1] else None  # a single column
        self._getters = [(name, expressions.getter(path)) for name, path in flow.map.items()]
        self._paths = {name: expressions.plain_path(path) or () for name, path in flow.map.items()}
        # The column of each field, if the map only renames columns.
        flat = all(len(path) == 1 for path in self._paths.values())
        self._columns = {name: path[0] for name, path in self._paths.items()} if flat else {}
        self._where = expressions.predicate(flow.where) if flow.where else None
        self._transform = expressions.function(flow.transform) if flow.transform and flow.inbound else None
        outward = flow.transform_out if flow.inbound else flow.transform
        self._transform_out = expressions.function(outward) if outward else None
        self._withheld = {*flow.read_only, *flow.withheld, *(() if flow.pii else fields.personal)}
        self._renamed, self._first_names = flow.renamed, {name: first for first, name in flow.renamed.items()}
        offers = offers_of(flow, fields.entity.fields)
        self._offers = {name: offers[name] for name in ruled_fields(flow, fields.entity.fields)}
        self._names: set[str] = set()  # of the last record that was read; they are valid
        self._sent: set[str] = set()  # the fields that the flow wrote of the last record
        self._listed = {} if flow.all_columns else fields.converters  # the fields that stand in for a `map`
        self.table_columns: frozenset[str] | None = None  # if `schema/tables/` has set them, it writes no others
        self.stamped_fields: frozenset[str] = frozenset()  # that only this system's triggers set; see `outbound/stamps`
        self.checks = FlowChecks()  # as `schema/trigger_keeper` has last found them

    def reading_columns(self) -> Columns | None:
        """None unless the flow reads plain columns, without a condition or a transform."""
        if self._where or self._transform or self.flow.movements:
            return None
        declared = {name: name for name in self._listed if name not in self._key_columns}
        return self._plain_columns(declared if self._listed else None)

    def writing_columns(self) -> Columns | None:
        """None unless the flow writes plain columns, without a transform or personal data."""
        if self._transform_out or self.fields.personal or self._offers or self.flow.is_keyless:
            return None
        return self._plain_columns(None)

    def _plain_columns(self, unmapped: dict[str, str] | None) -> Columns | None:
        """`unmapped` are the fields if the flow has no `map`."""
        if set(map(len, self._key_paths)) != {1} or ((self._paths or self._renamed) and not self._columns):
            return None
        return Columns(tuple(path[0] for path in self._key_paths), self._columns or unmapped)

    def _call(self, what: str, call: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return call(*arguments)
        except Exception as error:
            detail = type(error).__name__ if self.fields.personal else f"{type(error).__name__}: {error!s:.300}"
            raise Invalid(f"`{what}` of the flow failed with {detail}") from None

    def matches(self, record: dict[str, Any]) -> bool:
        """The flow's `where`: on the system's data for flows that read, on the record for those that only write."""
        if self._renamed and self.flow.inbound and expressions.FUNCTION.fullmatch(self.flow.where):
            record = _with_names(record, self._first_names)
        return self._where is None or bool(self._call("where", self._where, record))

    # -- inbound

    def key(self, data: dict[str, Any]) -> str | None:
        """The key of a record, or None if the data lacks it.  Raises Invalid."""
        if self._only_key is not None and type(data) is dict:  # the common cases
            part = data.get(self._only_key)
            if type(part) is int and part.bit_length() <= 64:
                return str(part)
            if type(part) is str and 0 < len(part) <= KEY_BYTES_MAX and part.isascii() and part.isprintable():
                return part
        parts = []
        for part in self.key_values(data):
            if part is None and self.flow.is_keyless:  # a reference
                part = NULL_PART
            if part is MISSING or part is None or (part == "" and not self._copies_table):
                return None
            if isinstance(part, dict | list) or (isinstance(part, bool) and not self._copies_table):
                raise Invalid(f"The key `{self.flow.key}` must be text or a number, not {type(part).__name__}.")
            parts.append(part if type(part) is str else key_text(part))
        key = joined_key(parts)
        if not (key.isascii() and key.isprintable() and len(key) <= KEY_BYTES_MAX):
            encoded = key.encode(errors="replace")
            if len(encoded) > KEY_BYTES_MAX or "\0" in key or encoded.decode() != key:
                raise Invalid(f"A key must be valid text of at most {KEY_BYTES_MAX:,} bytes, without NUL.")
            if abbreviations.ENDING.search(key):  # it could stand for another record
                raise Invalid("A key must not end in an ellipsis and 32 hex digits, as the hub abbreviates long keys.")
        return key

    def key_values(self, data: dict[str, Any]) -> list[Any]:
        """What each expression of the key finds in the data.  Raises Invalid."""
        return [self._call("key", getter, data) for getter in self._keys]

    def sent_key(self, data: dict[str, Any]) -> bool:
        """Whether the data has the key's fields, even empty ones."""
        return all(part is not MISSING for part in self.key_values(data))

    def read(self, data: dict[str, Any]) -> dict[str, Any] | None:
        """The typed fields that the data has, in clear text; None if the transform drops it.  Raises Invalid."""
        if self._columns and type(data) is dict:
            values = {name: data[column] for name, column in self._columns.items() if column in data}
        elif self._getters:
            values = self._call("map", self._mapped, data)
        elif self._renamed:
            values = _with_names({n: v for n, v in data.items() if n not in self._key_columns}, self._first_names)
            values = {name: values[name] for name in self._listed if name in values} if self._listed else values
        elif declared := self._listed:
            values = {name: data[name] for name in declared if name in data and name not in self._key_columns}
        else:
            values = dict(data)
            for name in self._key_columns:
                values.pop(name, None)
        if self._transform is not None:
            values = self._call(
                "transform", self._transform, values, copy.deepcopy(_with_names(data, self._first_names))
            )
            if values is None:
                return None
            if not isinstance(values, dict):
                raise Invalid(f"`transform` must return a dict or None, not {type(values).__name__}.")
        return self.finish(values)

    def finish(self, values: dict[str, Any]) -> dict[str, Any]:
        """Check the names of mapped fields, and convert their values in place.  Raises Invalid."""
        if not self._names.issuperset(values):
            self._check_names(values)
        return self.fields.convert(values, keeps_non_finite=self._copies_table)

    def _mapped(self, data: dict[str, Any]) -> dict[str, Any]:
        return {name: value for name, getter in self._getters if (value := getter(data)) is not MISSING}

    def _check_names(self, values: dict[Any, Any]) -> None:
        for name in values:
            if not (isinstance(name, str) and name.isprintable() and 0 < len(name.encode()) <= 255):
                raise Invalid(f"{name!r:.80} cannot be the name of a field. Give the flow a `map`.")
        self._names = set(values)

    # -- outbound

    def sends(self, name: str) -> bool:
        """Whether the flow writes this field."""
        column = self.flow.column_for(name) if self._renamed and not self._paths else name
        if name in self._withheld or column in self._key_columns or not column:
            return name in self._paths and name not in self._withheld
        if self._paths:
            return name in self._paths
        if self.table_columns is not None and column not in self.table_columns:
            return name == COPIES and self.flow.is_keyless
        return not (self.flow.inbound and self._listed) or name in self._listed

    def key_data(self, key: str) -> dict[str, Any]:
        """A key in the system's shape.  Raises Invalid."""
        if self._only_key is not None and key != EMPTY_KEY:
            return {self._only_key: key}
        parts = split_key(key, len(self._key_paths))
        if len(parts) != len(self._key_paths):
            raise Invalid(f"The key has {len(parts)} parts separated by /, but `key` names {len(self._key_paths)}.")
        data: dict[str, Any] = {}
        for path, part in zip(self._key_paths, parts, strict=True):
            expressions.put(data, path, None if part == NULL_PART and self.flow.is_keyless else part)
        return data

    def select(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """The fields that the flow writes, with the levels that its system may sell."""
        if self._offers:
            offered = {name: offer.level_in(values) for name, offer in self._offers.items()}
            values = {**values, **{name: level for name, level in offered.items() if level is not None}}
        columns = self.table_columns
        if self._sent.issuperset(values) and (columns is None or (columns.issuperset(values) and not self._renamed)):
            return dict(values)
        selected = {name: value for name, value in values.items() if self.sends(name)}
        self._sent = set(selected)
        return selected

    def shape(self, values: dict[str, Any]) -> dict[str, Any]:
        """Selected fields in the system's shape and in clear text.  Raises Invalid."""
        if self.fields.personal or has_references(values):
            values = self._unsealed(values)
        if not self._paths:
            return _with_names(values, self._renamed)
        if self._columns:
            return {self._columns[name]: value for name, value in values.items()}
        data: dict[str, Any] = {}
        for name, value in values.items():
            expressions.put(data, self._paths[name], value)
        return data

    def _unsealed(self, values: Mapping[str, Any]) -> dict[str, Any]:
        try:
            return self.fields.unseal(values)
        except ValueError as error:
            raise Invalid(str(error)) from None

    def note_results(self, writes: Sequence[Write], results: Sequence[Result]) -> None:
        """For a mapper that learns the system's ids from its answers."""

    def write_record(self, key: str, values: dict[str, Any], record: Mapping[str, Any]) -> dict[str, Any] | None:
        """`write`, for a record that is about to be sent."""
        return self.write(values, record)

    @property
    def transforms_out(self) -> bool:
        return self._transform_out is not None

    def write(self, values: dict[str, Any], record: Mapping[str, Any]) -> dict[str, Any] | None:
        """`shape`, then the outbound transform, which also gets the record.  None if that drops it."""
        data = self.shape(values)
        if self._transform_out is None:
            return data
        visible = dict(record) if self.flow.pii else {n: record[n] for n in record.keys() - self._withheld}
        visible |= self._unsealed({n: value for n, value in visible.items() if self.flow.pii or not is_sealed(value)})
        data, visible = _with_names(as_none(data), self._first_names), as_none(visible)
        found = self._call("transform", self._transform_out, copy.deepcopy(data), copy.deepcopy(visible))
        if found is not None and not isinstance(found, dict):
            raise Invalid(f"The transform must return a dict or None, not {type(found).__name__}.")
        return None if found is None else _with_names(self._call("transform", plain, found), self._renamed)


def _with_names(data: dict[str, Any], names: Mapping[str, str]) -> dict[str, Any]:
    """Without what has a name that another has taken."""
    if not names:
        return data
    taken = set(names.values()) - names.keys()
    return {names.get(name, name): value for name, value in data.items() if name not in taken}
