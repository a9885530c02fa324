"""Translates the events and the writes of one table.  Lookups query the database, except for the keys in its log."""

from __future__ import annotations

import re
import uuid
from collections import ChainMap, Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, MutableMapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from decimal import Decimal
from functools import cached_property
from typing import Any

from crdtsync.hub.config.adapting import PLACEHOLDER, coded, key_owner, without_holder
from crdtsync.hub.connector import Connector, Event, Result, Write
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.numbering import LISTED_MAX, NumbersRows
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.kit.spelling import joined_key, key_text, split_key
from crdtsync.hub.rules.adapting.noted_ids import NotedIds
from crdtsync.hub.rules.adapting.past_keys import PastKeys
from crdtsync.hub.rules.migrations.defaults import note_looked_up_default
from crdtsync.hub.spec import Flow, Lookup
from crdtsync.hub.store.state import digest

Row = dict[str, Any]
Found = dict[str, MutableMapping[str, list[Any]]]  # what a lookup has found, by column and by a value's text
Renames = Callable[[str, str], str]  # takes an entity and a key that a record has left, and returns its key or ""
INTEGER = re.compile(r"-?[0-9]{1,19}")
NUMBER = re.compile(r"-?[0-9]+(\.[0-9]+)?")
NULL = ""  # in `codes`


def _text(value: Any) -> str:
    """A column of fixed width pads its text."""
    return key_text(value).rstrip(" ")


def _code_text(code: Any) -> str:
    """A column pads a tax rate with zeros."""
    return _text(code.normalize() if isinstance(code, Decimal) else code)


class AdaptedTable:
    def __init__(self, flow: Flow, database: Connector, renames: Renames) -> None:
        assert flow.adapt is not None and isinstance(database, NumbersRows)
        self._flow, self._adapt, self._database, self._db = flow, flow.adapt, database, database.numbering()
        self._key = sql.columns_in(flow.key_paths)[-1]  # the one that can be looked up
        self._renames = renames
        self._no_units = dict.fromkeys(sql.level_columns(flow), 0)
        self._noted = {
            column: NotedIds(database.stored_notes, flow, column)
            for column, lookup in flow.adapt.lookups.items()
            if not flow.inbound and len(flow.key_paths) > 1 and self._entity_behind(lookup)
        }
        # Only a running hub reads the log, and a command may have no right to change the notes.
        follows_keys = flow.inbound and database.term is not None and key_owner(flow, database.flows)
        self.past_keys = PastKeys(database.stored_notes, flow.adapt.lookups[self._key]) if follows_keys else None
        self._definitions: dict[str, TableDefinition] = {}
        self._meanings = {
            column: {_code_text(code): None if value == NULL else value for value, code in codes.items()}
            for column, codes in flow.adapt.codes.items()
        }

    def _described(self, table: str) -> TableDefinition:
        if table not in self._definitions:
            if (found := self._database.catalogue().table(table)) is None:
                raise sql.SchemaMismatch(f"There is no table {table}. Create it, or correct its name in the file.")
            self._definitions[table] = found
        return self._definitions[table]

    @property
    def _definition(self) -> TableDefinition:
        return self._described(self._flow.resource)

    @cached_property
    def _blank_for_null(self) -> set[str]:
        """The required texts, in which applications have an empty one for none."""
        others = {self._key, *self._adapt.lookups, *self._adapt.defaults}
        return {each.name for each in self._definition.columns if each.kind == "text" and not each.nullable} - others

    @cached_property
    def _null_codes(self) -> Row:
        """By column, the code that stands for null.  If the column allows null, a row can have either."""
        return {column: codes[NULL] for column, codes in self._adapt.codes.items() if NULL in codes}

    @cached_property
    def _nulls(self) -> Row:
        """By required column, what the hub writes for null."""
        required = {each.name for each in self._definition.columns if not each.nullable}
        codes = {column: code for column, code in self._null_codes.items() if column in required}
        return dict.fromkeys(self._blank_for_null, "") | codes

    # -- reading

    def with_emptying(self, events: list[Event]) -> list[Event]:
        """Put a level of 0 before the deletion of a product's only row of stock.  Call it before `read`.

        An ERP may keep rows only for the goods that it has.
        """
        if not self._no_units:
            return events
        remaining = self._row_counts(event.data.get(self._key) for event in events if self._is_erps_deletion(event))
        result = []
        for event in events:
            if self._is_erps_deletion(event) and not remaining[_text(event.data.get(self._key))]:
                result.append(replace(event, data=event.data | self._no_units, deleted=False, id="", type="update"))
            result.append(event)
        return result

    def _is_erps_deletion(self, event: Event) -> bool:
        return event.deleted and not event.own and event.resource == self._flow.resource

    def read(self, events: Sequence[Event], *, is_logged: bool) -> list[Event | None]:
        """None for a row that stands for no record."""
        found = self._looked_up([event.data for event in events], is_reading=True)
        self._note_defaults(found)
        rows = (row for event in events for row in (event.data, event.previous or {}))
        counts = self._row_counts(row.get(self._key) for row in rows)
        values = (self._with_past_key(found, event) if is_logged else found for event in events)
        return [
            self._event(event, self._with_noted_values(own, event.data), counts)
            for event, own in zip(events, values, strict=True)
        ]

    def _note_defaults(self, found: Found) -> None:
        """A command may have no right to change the notes."""
        for name, values in found.items() if self._flow.inbound and self._database.term is not None else ():
            if (column := self._definition.column(name)) and column.has_default:
                note_looked_up_default(self._database.stored_notes, self._flow, column, values)

    def _event(self, event: Event, found: Found, counts: Counter[str]) -> Event | None:
        data, previous, key = dict(event.data), event.previous, event.data.get(self._key)
        if not self._is_wanted(data):
            return None
        for column, values in found.items():
            if data.get(column) is not None:
                data[column] = values.get(_text(data[column]), [None])[0]
        if self._key in data and data[self._key] in (None, ""):
            return None
        for column, meanings in self._meanings.items():
            if data.get(column) is not None:
                data[column] = meanings.get(_code_text(data[column]), data[column])
        data = self._without_cents(data)
        data |= {name: None for name in self._blank_for_null if data.get(name) == ""}
        former = (previous or {}).get(self._key)
        if former == "" or counts[_text(former)] or not self._is_wanted(previous or {}):
            previous = None  # the former key had no record, or that is another row's
        if self._key in found:  # a row that passes to another record gives no record another key
            if self._key not in data:  # such a deletion names no record, but it ends the row's dead letter
                return event if event.deleted and event.aliases else None
            event, previous = replace(event, aliases=()), None
        error, count = event.error, counts[_text(key)]
        if count > 1 and not event.deleted:
            error = f"{self._sharing(key)} Then have the table read again with: crdtsync hub verify {self._flow.name}"
        # A log may not say which of a key's rows has left.  So the letter is about the key, and ends once it has one.
        if self._may_share_keys and event.ref is None and (error or count <= 1):
            event = replace(event, ref=digest(_text(former if counts[_text(former)] == 1 and not error else key)))
        old = event.old and self._without_cents(event.old)
        return replace(event, data=data, previous=previous, old=old, error=error)

    def _without_cents(self, row: Row) -> Row:
        amounts = (name for name in self._adapt.cents if type(row.get(name)) in (int, float, Decimal))
        return row | {name: Decimal(_text(row[name])).scaleb(-2) for name in amounts}

    def _is_wanted(self, row: Row) -> bool:
        """A deletion may have only the primary key."""
        return all(_text(row.get(name, value)) == _text(value) for name, value in self._adapt.only.items())

    # -- writing

    def located(self, writes: Sequence[Write]) -> dict[int, Write]:
        """Return, by place, the writes that can have a row, with the table's own key."""
        found = self._looked_up(rows := [write.key_data for write in writes], is_reading=False)
        keys = map(self._own_key, rows, self._with_noted_ids(found, rows))
        return {place: replace(writes[place], key_data=key) for place, key in enumerate(keys) if key is not None}

    def row_of(self, id: Any) -> Write:
        """Return what finds the row that has an id in place of its key."""
        key = {name: _text(value) for name, value in {self._key: id, **self._adapt.only}.items()}
        return Write(_text(id), key, {}, {})

    def _own_key(self, key: Row, found: Found) -> Row | None:
        if self._key in found:
            if len(ids := found[self._key].get(_text(key[self._key]), [])) != 1:
                return None
            key = key | {self._key: _text(ids[0])}
        return key | {name: _text(value) for name, value in self._adapt.only.items()}

    def written(self, writes: Sequence[Write]) -> list[Write | Result]:
        """Return each write as the table needs it, or its result if it cannot be made."""
        rows = [row for write in writes for row in (write.record, write.expected or {})]
        found = self._with_noted_ids(self._looked_up(rows, is_reading=False), [write.record for write in writes])
        keys = [self._own_key(write.key_data, own) for write, own in zip(writes, found, strict=True)]
        counts = self._row_counts(key[self._key] for key in keys if key)
        holders: dict[tuple[str, ...], str] = {}
        return [
            self._unless_shared(write, key, holders) or self._write(write, key, own, counts)
            for write, key, own in zip(writes, keys, found, strict=True)
        ]

    def _unless_shared(self, write: Write, key: Row | None, holders: dict[tuple[str, ...], str]) -> Result | None:
        """Keep a write away from another record's row.  A product's former and present SKU lead to the same id.

        `holders` has the values that the earlier writes of the batch have had, by their rows' keys.
        """
        if key is None or (noted := self._noted.get(self._key)) is None:
            return None
        row, own = tuple(map(key_text, key.values())), key_text(write.key_data[self._key])
        if write.deleted:
            return Result() if row in holders or noted.has_lost_row(write.record) else None
        other = holders.get(row) or noted.value_in(write.record | {self._key: key[self._key]})
        parts = split_key(write.key, len(self._flow.key_paths))
        if other in (None, own) or not self._database.has_record(self._flow, joined_key([*parts[:-1], str(other)])):
            holders[row] = own
            return None
        return Result(
            "rejected",
            f"{other!r} and {own!r} stand for the same row of {self._adapt.lookups[self._key].table}, so their records "
            f"would overwrite each other in {self._flow.resource}. Join the two in the system that they come from.",
            curable=True,
        )

    def note_ids(self, writes: Sequence[Write], items: Sequence[Write | Result], results: Sequence[Result]) -> None:
        """`items` are what `written` has made of the writes."""
        for column, noted in self._noted.items():
            for write, item, result in zip(writes, items, results, strict=True):
                if result.status != "ok":
                    continue
                if write.deleted or write.previous is not None:
                    noted.forget(write.previous or write.record)
                elif isinstance(item, Write):
                    noted.note(write.record, item.record.get(column))

    def _write(self, write: Write, key: Row | None, found: Found, counts: Counter[str]) -> Write | Result:
        if self._key in found and write.previous is not None:  # the row holds an id, which a rename does not change
            return Result()
        if key is None:
            is_needed = self._flow.creates and not write.deleted
            return self._without_row(self._key, write.key_data[self._key]) if is_needed else Result()
        if counts[_text(key[self._key])] > 1:
            return Result("rejected", self._sharing(key[self._key]), curable=True)
        data = self._own_values(write.data, found)
        for column in found.keys() & write.changed.keys():
            if data[column] is None and write.data[column] is not None and not self._may_lack(column):
                return self._without_row(column, write.data[column])
        for column in (name for name in self._adapt.codes if name in write.changed and self._lacks_code(name, data)):
            reason = f"{self._flow.resource}.{column} has no code for {data[column]!r}."
            return Result("rejected", f"{reason} Add one to `codes`, and replay this letter.", curable=True)
        if not write.deleted and write.previous is None:
            data = self._completed(data, write)
        return replace(
            write,
            key_data=key,
            data=data,
            changed={name: data[name] for name in write.changed if name in data},
            expected=write.expected and self._own_values(write.expected, found) | self._coded_nulls(write, key),
            increments=write.increments and self._own_values(write.increments, {}),
            previous=write.previous and self._own_key(write.previous, found),
        )

    def _own_values(self, row: Row, found: Found) -> Row:
        row = dict(row)
        for column in (name for name in found if row.get(name) is not None):
            ids = found[column].get(_text(row[column]), [])
            row[column] = ids[0] if len(ids) == 1 else None
        for column in row.keys() & {*self._adapt.codes, *self._adapt.cents}:
            row[column] = coded(self._adapt, column, row[column])
        return row | {name: null for name, null in self._nulls.items() if name in row and row[name] is None}

    def _lacks_code(self, name: str, row: Row) -> bool:
        """SQLite would store the hub's word in a column for numbers."""
        column, value = self._definition.column(name), row.get(name)
        is_word = isinstance(value, str) and value not in self._adapt.codes[name].values()
        is_numeric = column is not None and column.kind in ("integer", "float", "decimal", "boolean")
        return is_numeric and is_word and not NUMBER.fullmatch(str(value))

    def _coded_nulls(self, write: Write, key: Row) -> Row:
        """Return the codes that the row has where a write expects null.  They must not look like edits."""
        nulls = (name for name, value in (write.expected or {}).items() if value is None and name in write.changed)
        return {
            name: value
            for name in self._null_codes.keys() & nulls
            for _, value in self._rows(self._flow.resource, self._key, name, [key[self._key]], self._adapt.only)
            if _code_text(value) == _code_text(self._null_codes[name])
        }

    def _completed(self, data: Row, write: Write) -> Row:
        """Fill the columns for which the record has no value.  Only an insert uses those that it does not map."""
        names = write.record | {"key": write.key, "uuid": uuid.uuid4()}
        data |= {name: _filled(value, names) for name, value in self._adapt.defaults.items() if data.get(name) is None}
        automatic = {each.name for each in self._definition.columns if each.has_default and not each.nullable}
        automatic -= (write.expected or {}).keys()
        return {name: value for name, value in data.items() if value is not None or name not in automatic}

    def _may_lack(self, column: str) -> bool:
        found = self._definition.column(column)
        return self._adapt.lookups[column].optional and found is not None and found.nullable

    def _without_row(self, column: str, value: Any) -> Result:
        lookup = self._adapt.lookups[column]
        place = f"{self._flow.resource}.{column} needs the one row of {lookup.table} whose {lookup.value} is {value!r}"
        return Result("rejected", f"{place}, but there is none, or several. Add or correct that row.", curable=True)

    def _sharing(self, key: Any) -> str:
        return (
            f"Several rows of {self._flow.resource} have the {self._key} {key}. Keep one of them, or name the column "
            "that tells them apart in `only`."
        )

    # -- queries

    def _looked_up(self, rows: Sequence[Row], *, is_reading: bool) -> Found:
        found: Found = {}
        for column, lookup in self._adapt.lookups.items():
            given, wanted = (lookup.id, lookup.value) if is_reading else (lookup.value, lookup.id)
            found[column] = matches = defaultdict[str, list[Any]](list)
            texts = (_text(row[column]) for row in rows if row.get(column) is not None)
            values = {text: without_holder(text) for text in texts}
            for one, other in self._rows(lookup.table, given, wanted, values.values(), {}):
                matches[_text(one)].append(other)
            if not is_reading:
                matches |= self._ids_by_former_key(lookup, set(values.values()) - matches.keys())
                matches |= {text: matches[value] for text, value in values.items() if value != text}
        return found

    def _with_past_key(self, found: Found, event: Event) -> Found:
        """The rows of a product that has been deleted since stand for no record."""
        id = event.data.get(self._key)
        if self.past_keys is None or event.version is None or not (keys := found[self._key].get(_text(id))):
            return found
        return found | {self._key: {_text(id): [self.past_keys.key_at(id, event.version, keys[0])]}}

    def _with_noted_values(self, found: Found, row: Row) -> Found:
        values = ((column, noted.value_in(row)) for column, noted in self._noted.items())
        return found | {column: {_text(row[column]): [value]} for column, value in values if value is not None}

    def _with_noted_ids(self, found: Found, records: Sequence[Row]) -> list[Found]:
        """Return what holds for each record.  A noted id counts for as long as a row has it."""
        result = [dict(found) for _ in records]
        for column, noted in self._noted.items():
            lookup, ids = self._adapt.lookups[column], list(map(noted.id_in, records))
            present = {key_text(id): id for id, _ in self._rows(lookup.table, lookup.id, lookup.id, ids, {})}
            for own, record, id in zip(result, records, ids, strict=True):
                if id in present:
                    own[column] = ChainMap({_text(record[column]): [present[id]]}, found[column])
        return result

    def _entity_behind(self, lookup: Lookup) -> str:
        """Return the entity whose keys the lookup finds, or "" if that is none or the flow's own."""
        flows = (each for each in self._database.flows if each.resource == lookup.table)
        entities = (each.entity for each in flows if sql.columns_in(each.key_paths) == [lookup.value])
        return next((entity for entity in entities if entity != self._flow.entity), "")

    def _ids_by_former_key(self, lookup: Lookup, keys: set[str]) -> dict[str, list[Any]]:
        """An order's line keeps the SKU under which it was sold.  A record's own rows follow its key instead."""
        if not (keys and (entity := self._entity_behind(lookup))):
            return {}
        present = {key: new for key in keys if (new := self._renames(entity, key))}
        rows = self._rows(lookup.table, lookup.value, lookup.id, present.values(), {})
        return {key: [id for value, id in rows if _text(value) == new] for key, new in present.items()}

    @cached_property
    def _may_share_keys(self) -> bool:
        """Applications often do without a unique index."""
        return not (
            self._flow.has_local_ids
            or len(self._flow.key_paths) > 1
            or any(set(key) <= set(sql.key_columns(self._flow)) for key in self._definition.keys)
        )

    def _row_counts(self, keys: Iterable[Any]) -> Counter[str]:
        """Count the rows that have each key, unless it is unique."""
        if not self._may_share_keys:
            return Counter()
        rows = self._rows(self._flow.resource, self._key, self._key, keys, self._adapt.only)
        return Counter(_text(row[0]) for row in rows)

    def _rows(self, table: str, given: str, wanted: str, values: Iterable[Any], only: Mapping[str, Any]) -> list[Any]:
        db, texts = self._db, {_text(value) for value in values if value is not None}
        if (column := self._described(table).column(given)) and column.kind == "integer":
            constants = list(filter(INTEGER.fullmatch, texts))  # PostgreSQL would fail the query for any other text
        else:
            constants = [db.text(text) for text in texts if "\0" not in text]
        lists = chunks(constants, LISTED_MAX)
        conditions = "".join(f" {db.quote(name)} = {db.text(_text(value))} AND" for name, value in only.items())
        select = f"SELECT {db.quote(given)}, {db.quote(wanted)} FROM {db.table(table)} WHERE{conditions}"
        return [row for some in lists for row in db.query(f"{select} {db.quote(given)} IN ({', '.join(some)})")]


def _filled(default: Any, names: Mapping[str, Any]) -> Any:
    if default == "{now}":
        return datetime.now(UTC)
    if not isinstance(default, str):
        return default
    return PLACEHOLDER.sub(lambda match: "" if names.get(match[1]) is None else key_text(names[match[1]]), default)
