"""Reduces the rows of one entity in two databases to digests, which are equal if the values mean the same."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from datetime import UTC, time, timedelta
from decimal import Decimal
from typing import Any, NamedTuple

from xxhash import xxh3_64_digest, xxh3_64_intdigest

from crdtsync.hub.config.ids import IdColumns, column_of, match_fields, path_of
from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.kit.json_null import JSON_NULL
from crdtsync.hub.mapping.values import to_datetime
from crdtsync.hub.spec import HubConfig

CELL = 8  # bytes of a value's digest
NULL = bytes(CELL)
MATCH = 0  # the number of the natural key that `match` names.  The unique keys follow
NUMBERS = ("integer", "float", "decimal", "boolean")

_TIME_NAME = re.compile(r"(?i:_at|_on|date|time|stamp)$|[a-z](At|On)$|^(?i:date_|(created|modified|updated)$)")
_CREATED = re.compile(r"creat|insert|added|joined|registered|placed|applied|installed", re.IGNORECASE)
_UPDATED = re.compile(r"updat|modif|changed|write|edited|touched", re.IGNORECASE)
SERIAL_NUMBER = re.compile(r".{0,23}\d")  # such as 1004 or SO-1004; a random token is longer


class Table(NamedTuple):
    """The table of an entity in one database."""

    columns: IdColumns
    definition: TableDefinition


class Field(NamedTuple):
    name: str
    ours: Column
    theirs: Column
    parent: str  # the entity whose local id it holds, if any

    @property
    def kinds(self) -> set[str]:
        return {self.ours.kind, self.theirs.kind}

    @property
    def is_time(self) -> bool:
        return not self.parent and ("datetime" in self.kinds or bool(_TIME_NAME.search(self.name)))

    @property
    def is_stamp(self) -> bool:
        """Whether it says when a row was made or changed, and not what the row is about."""
        is_now = "CURRENT_TIMESTAMP" in (self.ours.default, self.theirs.default)
        return self.is_time and bool(is_now or _CREATED.search(self.name) or _UPDATED.search(self.name))


class NaturalKey(NamedTuple):
    number: int
    value: bytes
    is_serial: bool  # each database may have counted up to it by itself, as with an order number


class Digest(NamedTuple):
    """Holds the digests of one row."""

    cells: bytes  # a digest for each of `Digests.fields`
    numbers: bytes  # the same, but of the database's own id where a field is a reference
    moment: bytes | None  # of its creation, if that is so exact that no other row has it by chance
    natural_keys: list[NaturalKey]

    def number_for(self, places: Sequence[int]) -> int:
        """Stands for the values of these fields, or of all if there are none."""
        cells = b"".join(cell(self.cells, place) for place in places) or self.cells
        return xxh3_64_intdigest(cells) >> 1


class Digests:
    """The fields that both tables have.  The content comes first, then the marks of creation, then other stamps."""

    def __init__(self, config: HubConfig, ours: Table, theirs: Table, *, unknown: Collection[str] = ()) -> None:
        """`unknown` are entities whose rows are not paired yet.  References to them are left out."""
        shared, self.is_complete = _shared_fields(config, ours, theirs)
        keys = [match_fields(config.entities[ours.columns.flow.entity]), *_unique_keys(shared, ours, theirs)]
        fields = [field for field in shared if field.parent not in unknown]
        births = [field for field in fields if _marks_creation(field, keys)]
        stamps = [field for field in fields if field.is_stamp and field not in births]
        content = [field for field in fields if field not in births and field not in stamps]
        self.fields = content + births + stamps
        self.content, self.births = range(len(content)), range(len(content), len(content) + len(births))
        places = {field.name: place for place, field in enumerate(self.fields)}
        names = {field.name for field in shared}
        # By number, the places of a natural key's fields.
        self.keys = {
            number: found
            for number, key in enumerate(keys)
            if names.issuperset(key) and (found := [places[name] for name in key if name in places])
        }
        specs = config.entities[ours.columns.flow.entity].fields
        counters = [field for field in fields if field.name in specs and specs[field.name].start == "shared"]
        moving = counters + [field for field in stamps if _UPDATED.search(field.name)]
        self._steady = [places[field.name] for field in fields if field not in moving] if counters else None
        self._spellings = [_spelling(field) for field in self.fields]
        self._references = [place for place, field in enumerate(self.fields) if field.parent]
        self._moments = [
            place for place, field in enumerate(self.fields) if field.is_stamp and not _UPDATED.search(field.name)
        ]

    def of(self, values: Sequence[Any], own_values: Sequence[Any]) -> Digest:
        """Both have a row's `fields`: with the hub's keys, and with the database's own ids."""
        texts = [
            None if value is None or value is JSON_NULL else spell(value)
            for spell, value in zip(self._spellings, values, strict=True)
        ]
        cells = [NULL if text is None else _digest(text) for text in texts]
        numbers = list(cells)
        for place in self._references:
            numbers[place] = _digest(str(own_values[place]))
        exact = [cells[place] for place in self._moments if re.search(r":\d\d\.\d", texts[place] or "")]
        keys = [
            NaturalKey(number, b"".join(cells[place] for place in places), self._is_serial(places, texts))
            for number, places in self.keys.items()
            if all(texts[place] for place in places)
        ]
        return Digest(b"".join(cells), b"".join(numbers), exact[0] if exact else None, keys)

    def without_counters(self, cells: bytes) -> bytes | None:
        """Return a digest of what a change of a row's counters leaves as it is, or None if it has no counters."""
        return None if self._steady is None else xxh3_64_digest(b"".join(cell(cells, each) for each in self._steady))

    def _is_serial(self, places: list[int], texts: list[str | None]) -> bool:
        plain = (place for place in places if not (self.fields[place].parent or self.fields[place].is_time))
        return any(SERIAL_NUMBER.fullmatch(texts[place] or "") for place in plain)


def cell(cells: bytes, place: int) -> bytes:
    return cells[place * CELL : (place + 1) * CELL]


def _digest(text: str) -> bytes:
    return xxh3_64_digest(text.encode(errors="surrogatepass"))


# -- which fields are compared


def _shared_fields(config: HubConfig, ours: Table, theirs: Table) -> tuple[list[Field], bool]:
    """Also returns whether those are all that the hub copies.  It does not compare what a flow computes."""
    flows = (ours.columns.flow, theirs.columns.flow)
    entity = config.entities[flows[0].entity]
    named = [list(flow.map or ([] if flow.all_columns else entity.fields)) for flow in flows]
    names = next(filter(None, named), [flows[0].first_name(each.name) for each in ours.definition.columns])
    fields, is_complete = [], not any(flow.transform or flow.transform_out for flow in flows)
    for name in dict.fromkeys([*names, *match_fields(entity)]):
        paths = [path_of(config, flow, name) for flow in flows]
        if not all(paths):
            continue
        own, other = ours.definition.column(column_of(paths[0])), theirs.definition.column(column_of(paths[1]))
        is_complete &= all(map(column_of, paths))
        if own is None or other is None or own.name == ours.columns.id or other.name == theirs.columns.id:
            continue
        if name in match_fields(entity) or not (own.computed or other.computed):
            fields.append(Field(name, own, other, ours.columns.parent_of(own.name)))
    return fields, is_complete and (bool(fields) or len(ours.definition.columns) == 1)


def _unique_keys(fields: list[Field], ours: Table, theirs: Table) -> list[list[str]]:
    """Those of either table, as names of fields."""
    found: dict[frozenset[str], list[str]] = {}
    sides = ((ours, {each.ours.name: each for each in fields}), (theirs, {each.theirs.name: each for each in fields}))
    for table, by_column in sides:
        for key in filter(lambda key: by_column.keys() >= set(key), table.definition.keys):
            names = [by_column[column].name for column in key]
            found.setdefault(frozenset(names), names)
    return list(found.values())


def _marks_creation(field: Field, keys: list[list[str]]) -> bool:
    """Whether a row gets the value when it is inserted, and keeps it."""
    is_creation_time = field.is_stamp and bool(_CREATED.search(field.name)) and not _UPDATED.search(field.name)
    return is_creation_time or ("uuid" in field.kinds and [field.name] in keys)


# -- one text for equal values, whichever types the databases have for them


def _spelling(field: Field) -> Callable[[Any], str]:
    if field.parent:
        return str
    if "json" in field.kinds:
        return _json
    if "datetime" in field.kinds:
        return _moment
    if "uuid" in field.kinds:
        return lambda value: _plain(value).lower().replace("-", "")
    if "time" in field.kinds:
        return _duration
    if field.kinds.intersection(NUMBERS):
        return _number
    is_padded = any(re.match(r"(?i)(bp|n)?char(acter)?\s*(\(|$)", each.declared) for each in (field.ours, field.theirs))
    return (lambda value: _plain(value).rstrip(" ")) if is_padded else _plain


def _plain(value: Any) -> str:
    if type(value) is str:
        return value
    if isinstance(value, bytes | memoryview):
        return bytes(value).hex()
    if isinstance(value, timedelta):
        return _duration(value)
    return _number(value) if isinstance(value, int | float | Decimal) else str(value)


def _number(value: Any) -> str:
    if isinstance(value, int):
        return str(int(value))
    with suppress(ArithmeticError):
        text = format(Decimal(str(value)), "f")
        return (text.rstrip("0").rstrip(".") if "." in text else text) if text.strip("-0.") else "0"
    return str(value)


def _moment(value: Any) -> str:
    with suppress(ValueError, OverflowError):
        return to_datetime(value).astimezone(UTC).isoformat()
    return str(value)


def _duration(value: Any) -> str:
    with suppress(ValueError):
        value = time.fromisoformat(value) if isinstance(value, str) else value
    if isinstance(value, time) and value.tzinfo is None:
        value = timedelta(hours=value.hour, minutes=value.minute, seconds=value.second, microseconds=value.microsecond)
    return _number(value.total_seconds() if isinstance(value, timedelta) else value)


def _json(value: Any) -> str:
    with suppress(ValueError):
        value = jsontext.loads(value) if isinstance(value, str) else value
    return json.dumps(json.loads(jsontext.dumps(value)), sort_keys=True)
