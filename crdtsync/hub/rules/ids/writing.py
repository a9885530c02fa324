"""Writes one batch with a database's ids in place of the hub's keys.  It runs within the connector's transaction.

It works column by column.  A write whose keys are its ids reaches the connector as it is, and so may stay packed.
"""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import Any

from crdtsync.hub._native import column_values, split_keys
from crdtsync.hub.config.ids import IdColumns
from crdtsync.hub.connector import BrokenReference, Connector, Event, Result, Write
from crdtsync.hub.connectors.numbering import ROW_MISSING
from crdtsync.hub.connectors.sql import KEY_TAKEN, key_columns
from crdtsync.hub.rules.extension import RowMatcher
from crdtsync.hub.rules.ids.keys import as_id
from crdtsync.hub.rules.ids.loose import LooseReferences
from crdtsync.hub.rules.ids.pairs import ID_MAX, Keys, Pair, Pairs
from crdtsync.hub.rules.ids.referrers import RenamedId
from crdtsync.hub.rules.ids.tables import Tables
from crdtsync.hub.rules.ids.unused_ids import DrawnId
from crdtsync.hub.spec import Flow

ROUNDS_MAX = 3  # of rows that refer to those of the round before.  Then the rest is tried at once

Places = list[int]  # in the batch
Waiting = dict[str, Places]  # by the key that they lack
Ids = dict[int, int]  # the rows' own, by place

_after_changed = attrgetter(*[field.name for field in dataclasses.fields(Write)][4:])  # `replace` is slow


class Writer:
    """For one call of `write`.  The events of its results still have the database's ids."""

    def __init__(
        self,
        connector: Connector,
        tables: Tables,
        flow: Flow,
        table: IdColumns,
        loose: LooseReferences,
        matcher: RowMatcher | None,
        matchers: Mapping[str, Callable[[Pairs], RowMatcher]],
    ) -> None:
        """`matcher` is that of the flow's own table.  `matchers` are by entity."""
        self._matchers = matchers
        self._connector, self._tables, self._flow, self._matcher = connector, tables, flow, matcher
        self._table, self._loose = table, loose
        self._own = self._pairs_of(flow.entity) if self._table.id else None
        self._equal_ids = tables.equal_ids(self._own) if self._own else None
        self._references = {
            column: entity for column, entity in self._table.references.items() if tables.pairs(entity) is not None
        }
        self._self_references = [
            name for name, entity in self._references.items() if entity == flow.entity and self._own
        ]
        self._ids: dict[str, dict[str, int]] = defaultdict(dict)  # by entity and key
        self._vacant: dict[str, set[str]] = defaultdict(set)  # by entity, the keys whose id has neither row nor pair
        self.keys: dict[str, Keys] = {}  # by entity, of ids that the results are likely to have
        self.renamed: list[RenamedId] = []
        # By place: the writes, their own keys and the parts of those, and by column the references, also as keys.
        self._writes: list[Write] = []
        self._own_keys: list[str] = []
        self._prefixes: list[str] = []
        self._numbers: list[int] = []
        self._values: dict[str, list[Any]] = {}
        self._parents: dict[str, list[str | None]] = {}
        self._results: dict[int, Result] = {}

    def _pairs_of(self, entity: str) -> Pairs | None:
        return self._tables.pairs(entity)

    def write(self, writes: Sequence[Write], *, defers: bool = False) -> list[Result]:
        """`defers`: it is within `CanTransact.deferring`, so a parent needs an id, but no row yet."""
        self._read(writes)
        self._look_up()
        if self._own is not None and writes[0].previous is not None:
            self.keys.clear()
            return [self._rename(self._own, write) for write in writes]
        self._results = dict.fromkeys(self._updates_without_id(), Result("stale", ROW_MISSING))
        if defers:
            self._vacant.clear()
            self._number_ahead()
        # A row can be inserted only after the row of the same table that it refers to.
        waiting: Waiting = defaultdict(list)
        ready, rounds = self._ready(self._unanswered(), waiting), 0
        while ready:
            if rounds == ROUNDS_MAX and waiting and not defers and self._may_insert_chains():
                self._insert_chains(ready, waiting)
                ready = self._ready(self._unanswered(), waiting)
            self._send(ready)
            ready, rounds = self._released(ready, waiting), rounds + 1
        self._results |= {place: self._without_parent(place) for places in waiting.values() for place in places}
        return [self._results[place] for place in range(len(writes))]

    def _unanswered(self) -> Places:
        return [place for place in range(len(self._writes)) if place not in self._results]

    def _updates_without_id(self) -> Places:
        """The writes with `only_existing` whose rows are gone, and have left their ids to other rows."""
        ids, writes = self._ids[self._flow.entity], self._writes
        return [place for place, key in enumerate(self._own_keys) if key not in ids and writes[place].only_existing]

    # -- references

    def _read(self, writes: Sequence[Write]) -> None:
        self._writes = list(writes)
        self._own_keys = list(map(str, column_values(writes, self._table.id))) if self._own else []
        self._prefixes, self._numbers = split_keys(self._own_keys)
        for column in self._references:
            values = self._values[column] = column_values(writes, column)
            self._parents[column] = [None if value is None else str(value) for value in values]

    def _look_up(self) -> None:
        wanted = {pairs: keys for entity, keys in self.wanted_keys().items() if (pairs := self._pairs_of(entity))}
        for pairs, (ids, known) in next(iter(wanted)).ids_together(wanted).items() if wanted else ():
            self._take_ids(pairs, wanted[pairs], ids, known)

    def wanted_keys(self) -> dict[str, set[str]]:
        """Return, by entity, the keys whose ids the writes need."""
        keys: dict[str, set[Any]] = defaultdict(set)
        olds = [write.previous for write in self._writes if write.previous]
        expected = [write.expected for write in self._writes if write.expected] if self._references else []
        for column, entity in self._references.items():
            keys[entity].update(
                self._parents[column], [str(old[column]) for old in olds if old.get(column) is not None]
            )
            keys[entity].update([str(old[column]) for old in expected if old.get(column) is not None])
            keys[entity].discard(None)
        if self._own is not None:
            keys[self._flow.entity].update(self._own_keys, [str(old[self._table.id]) for old in olds])
        return {entity: wanted for entity, wanted in keys.items() if wanted}

    def _take_ids(self, pairs: Pairs, wanted: set[str], ids: dict[str, int], known: Keys) -> None:
        entity = pairs.flow.entity
        self._ids[entity], self.keys[entity] = ids, known
        if entity not in self._references.values():
            return
        if entity in self._matchers and entity != self._flow.entity:
            ids |= self._matchers[entity](pairs).substitutes(wanted - ids.keys())
        unpaired = set(ids.values()).difference(known.paired)
        if vacant := unpaired - pairs.with_rows(unpaired):
            self._vacant[entity] = {key for key, id in ids.items() if id in vacant}
        if self._table.loose and (lacking := (wanted - ids.keys()) | self._vacant[entity]):
            ids |= (stand_ins := self._loose.stand_ins(self._table, self._writes, pairs, ids, lacking))
            self._vacant[entity] -= stand_ins.keys()
            del self.keys[entity]  # it may have added pairs

    def _ready(self, places: Places, waiting: Waiting) -> Places:
        """Those that have all their parents.  The others are added to `waiting`."""
        suspects = {place for place in places if self._writes[place].previous}
        for column, entity in self._references.items():
            keys, ids, vacant = self._parents[column], self._ids[entity], self._vacant[entity]
            suspects.update(
                [at for at in places if (key := keys[at]) is not None and (key not in ids or key in vacant)]
            )
        missing = {place: found for place in sorted(suspects) if (found := self._missing(place))}
        for place, (_, key) in missing.items():
            waiting[key].append(place)
        return [place for place in places if place not in missing] if missing else places

    def _released(self, written: Places, waiting: Waiting) -> Places:
        """Take those out of `waiting` that have lacked only these rows."""
        keys = [self._own_keys[place] for place in written] if self._self_references and waiting else ()
        return self._ready(sorted(place for key in keys for place in waiting.pop(key, ())), waiting)

    def _missing(self, place: int) -> tuple[str, str] | None:
        """(column, key) of a reference that has no id.

        A key of the table's own spelling names an id even before its row exists.  Until then another row could get it.
        """
        write = self._writes[place]
        for column, entity in self._references.items():
            if (key := self._parents[column][place]) is not None and not self._is_itself(place, column):
                if key not in self._ids[entity]:
                    return column, key
                if key in self._vacant[entity] and _sets(write, column):
                    return column, key
            if write.previous and (old := write.previous.get(column)) is not None and str(old) not in self._ids[entity]:
                return column, str(old)
        return None

    def _is_itself(self, place: int, column: str) -> bool:
        """Whether a column refers to its own row."""
        return column in self._self_references and self._parents[column][place] == self._own_keys[place]

    def _without_parent(self, place: int) -> Result:
        write, missing = self._writes[place], self._missing(place)
        assert missing is not None
        column, key = missing
        if write.deleted or any(str(old) == key for name, old in (write.previous or {}).items() if name == column):
            return Result()  # no row has such a key, as when the parent's rename has given the row its new one
        parent = f"{self._references[column]}:{key}"
        advice = "If it was deleted, change the reference."
        reason = f"{column} refers to {parent}, which {self._flow.system} does not have yet. {advice}"
        return Result("rejected", reason, curable=True) if write.previous is None else Result("retry", reason)

    def _translated(self, places: Places, own_ids: Ids) -> list[Write]:
        """A row that has none of `own_ids` has yet to be numbered by the database."""
        # By place and column, the ids that differ from what the write has.
        changes: dict[int, dict[str, int | None]] = defaultdict(dict)
        in_key = key_columns(self._flow)
        for place, id in own_ids.items():
            if str(id) != self._own_keys[place]:
                changes[place][self._table.id] = id
        for column, entity in self._references.items():
            keys, values, ids = self._parents[column], self._values[column], self._ids[entity]
            kind = str if column in in_key else int
            is_self_reference = column in self._self_references
            for place in places:
                if (key := keys[place]) is not None:
                    found = own_ids.get(place) if is_self_reference and key == self._own_keys[place] else ids[key]
                    if type(values[place]) is not kind or str(found) != key:
                        changes[place][column] = found
        writes = [
            _with_ids(self._writes[place], changes[place], self._table.id) if place in changes else self._writes[place]
            for place in places
        ]
        if self._references:
            writes = [self._with_expected_ids(write) if write.expected else write for write in writes]
        return [self._with_previous_ids(write) if write.previous else write for write in writes]

    def _with_expected_ids(self, write: Write) -> Write:
        """A reference whose old parent has no id any more is written without a comparison."""
        expected = dict(write.expected or {})
        for column, entity in self._references.items():
            if expected.get(column) is not None:
                key = str(expected.pop(column))
                expected |= {column: self._ids[entity][key]} if key in self._ids[entity] else {}
        return write if expected == write.expected else dataclasses.replace(write, expected=expected)

    def _with_previous_ids(self, write: Write) -> Write:
        previous = dict(write.previous or {})
        for column, entity in self._references.items():
            if previous.get(column) is not None:
                previous[column] = str(self._ids[entity][str(previous[column])])
        return dataclasses.replace(write, previous=previous)

    # -- rows

    def _send(self, places: Places) -> None:
        if self._own is None:
            self._apply(places, {})
            return
        ids, keys, writes = self._ids[self._flow.entity], self._own_keys, self._writes
        known = {place: ids[keys[place]] for place in places if keys[place] in ids}
        absent = [place for place in places if place not in known]
        new = [place for place in absent if not writes[place].deleted] if self._flow.creates else []
        if len(new) < len(absent):
            self._results |= {place: Result() for place in set(absent).difference(new)}
        if self._matcher is not None and new:
            known |= self._adopted(self._matcher, new)
            new = [place for place in new if place not in known and place not in self._results]
        self._apply(list(known), known)
        if vacant := self._vacant[self._flow.entity]:
            present = (place for place in known if self._results[place].is_written and not writes[place].deleted)
            vacant.difference_update(keys[place] for place in present)
        if new:
            self._insert(self._own, new)

    def _adopted(self, matcher: RowMatcher, new: Places) -> Ids:
        """The new records that the table has already.  If it is read, its values stand for now."""
        ids, results = matcher.find_rows([self._writes[place] for place in new])
        self.keys.pop(self._flow.entity, None)
        self._ids[self._flow.entity] |= ids
        adopted = {}
        for place in new:
            if (key := self._own_keys[place]) in results:
                self._results[place] = results[key]
            elif key in ids:
                write, adopted[place] = self._writes[place], ids[key]
                changed = {} if self._table.is_read else write.changed
                self._writes[place] = dataclasses.replace(
                    write, only_new=False, is_new=False, changed=changed, expected=None, increments=None
                )
        return adopted

    def _apply(self, places: Places, own_ids: Ids) -> None:
        if places:
            results = self._connector.write(self._flow, self._translated(places, own_ids))
            self._results.update(zip(places, results, strict=True))

    def _insert(self, pairs: Pairs, places: Places) -> None:
        ids, keys = self._kept_ids(pairs, places), self._own_keys
        unused, agreed = self._tables.unused_ids[self._flow.entity], set(ids if self._equal_ids else ())
        unused.forget(keys[place] for place in ids)
        earlier = unused.take(pairs, (keys[place] for place in places), ids.values())
        ids |= {place: earlier[keys[place]].id for place in places if keys[place] in earlier}
        rest = self._in_order_of_keys([place for place in places if place not in ids])
        if rest and self._takes_ids(pairs):
            ids |= self._new_ids(pairs, rest, ids)
            rest = []
        self._apply(list(ids), ids)
        if rest:
            ids |= self._insert_unnumbered(pairs, rest)
        refused = [place for place in places if self._results[place].status == "rejected" and place not in agreed]
        unused.note({keys[place]: earlier[keys[place]] for place in refused if keys[place] in earlier})
        unused.note(self._ids_for_retries(pairs, [place for place in refused if keys[place] not in earlier], ids))
        failed = [place for place in ids if self._results[place].status != "ok"]
        for place in failed:
            if self._results[place].status == "stale":  # an application has inserted a row with just this id
                self._results[place] = Result("retry", f"Another row has taken the id {ids[place]}.")
            del ids[place]
        self._pair(pairs, ids)

    def _ids_for_retries(self, pairs: Pairs, refused: Places, ids: Ids) -> dict[str, DrawnId]:
        """Return the ids of refused rows.  Where the database has not told one, it draws another for the retries."""
        if not refused or self._flow.entity not in self._tables.generated:
            return {}
        found = {place: ids[place] for place in refused if place in ids}
        if lacking := [place for place in refused if place not in ids and self._results[place].curable]:
            found |= zip(lacking, pairs.db.draw_for(self._flow, list(map(self._sample, lacking))), strict=False)
        if not (condition := found and pairs.db.has_given_sql(self._flow, max(found.values()))):
            return {}
        return {self._own_keys[place]: DrawnId(id, condition) for place, id in found.items()}

    def _may_insert_chains(self) -> bool:
        is_plain_insert = self._flow.creates and self._matcher is None
        return bool(self._self_references) and is_plain_insert and self._connector.can("deferring")

    def _insert_chains(self, ready: Places, waiting: Waiting) -> None:
        """Insert new rows together with all that wait for them in turn, if their ids can be known ahead.

        It inserts all or none, since a row must not refer to the id of one that was refused.  It empties `waiting`.
        """
        pairs, known, keys, chains = self._own, self._ids[self._flow.entity], self._own_keys, []
        assert pairs is not None
        while ready := [place for place in ready if keys[place] not in known and not self._writes[place].deleted]:
            chains += ready
            known |= {keys[place]: 0 for place in ready}
            ready = self._released(ready, waiting)
        waiting.clear()
        ids = self._kept_ids(pairs, chains)
        if len(ids) < len(chains) and self._takes_ids(pairs):
            ids |= self._new_ids(pairs, self._in_order_of_keys([place for place in chains if place not in ids]), ids)
        if len(ids) == len(chains):
            known |= {keys[place]: id for place, id in ids.items()}
            with suppress(BrokenReference):
                with self._connector.deferring():
                    self._apply(chains, ids)
                    if any(self._results[place].status != "ok" for place in chains):
                        raise BrokenReference
                self._pair(pairs, ids)
                return
        for place in chains:
            del known[keys[place]]
            self._results.pop(place, None)

    def _in_order_of_keys(self, places: Places) -> Places:
        """Neighbouring keys thus get neighbouring ids, whose pairs share a row."""
        return sorted(places, key=self._numbers.__getitem__)

    def _pair(self, pairs: Pairs, ids: Ids) -> None:
        by_key = {self._own_keys[place]: id for place, id in ids.items()}
        pairs.add_first(by_key)
        self._ids[self._flow.entity] |= by_key
        self.keys.pop(self._flow.entity, None)

    def _number_ahead(self) -> None:
        """Pair the new rows that lack a parent with their ids, so that the parent can refer to them."""
        pairs, known = self._own, self._ids[self._flow.entity]
        if pairs is None or not self._flow.creates:
            return
        new = [place for place, key in enumerate(self._own_keys) if key not in known and place not in self._results]
        new = [place for place in new if not self._writes[place].deleted and self._needs_own_id(place)]
        ids = self._kept_ids(pairs, new)
        if rest := [place for place in new if place not in ids]:
            ids |= self._new_ids(pairs, rest, ids) if self._takes_ids(pairs) else self._drawn_ids(pairs, rest)
        self._pair(pairs, ids)

    def _needs_own_id(self, place: int) -> bool:
        return self._missing(place) is not None or any(self._is_itself(place, name) for name in self._self_references)

    def _drawn_ids(self, pairs: Pairs, places: Places) -> Ids:
        """From a database that numbers a row only as it is inserted.  A rollback returns no number to it."""
        unused = {}
        for column, entity in self._references.items():
            parents = self._tables.pairs(entity)
            assert parents is not None
            unused[column] = (parents.highest_row() or 0) + 1
        ids = {}
        for place in places:
            write = self._writes[place]
            data = {name: value for name, value in write.data.items() if name != self._table.id}
            data |= {column: id for column, id in unused.items() if data.get(column) is not None}
            pairs.db.query("SAVEPOINT crdtsync_id")
            ((id, _),) = pairs.db.insert(self._flow, [dataclasses.replace(write, key_data={}, data=data)])
            pairs.db.query("ROLLBACK TO SAVEPOINT crdtsync_id")
            if id is not None:
                ids[place] = id
        pairs.remove(ids.values())  # of a table that was emptied, and counts from 1 again
        return ids

    def _kept_ids(self, pairs: Pairs, places: Places, drawn: range | None = None) -> Ids:
        """The ids that these rows have in another database, as far as this one can take them."""
        ids = self._reserved_ids(pairs, places) if self._equal_ids is None else {}
        by_key = {self._own_keys[place]: place for place in self._in_order_of_keys(places) if place not in ids}
        if not by_key:
            return ids

        def row_of(key: str) -> dict[str, Any]:
            return self._sample(by_key[key])

        originals = self._tables.original_ids(pairs)
        if self._equal_ids is not None:
            found = self._equal_ids.free_ids(list(by_key), lambda wanted: originals.free_among(wanted, row_of, drawn))
        else:
            found = originals.free_ids(by_key, self._tables.kept(self._flow.entity), row_of, drawn)
        return ids | {by_key[key]: id for key, id in found.items()}

    def _sample(self, place: int) -> dict[str, Any]:
        """A new row's values for a trial.  A reference that has no id yet is 0."""
        data = dict(self._writes[place].data)
        for column, entity in self._references.items():
            if (key := self._parents[column][place]) is not None:
                data[column] = self._ids[entity].get(key, 0)
        data.pop(self._table.id, None)
        return data

    def _reserved_ids(self, pairs: Pairs, places: Places) -> Ids:
        """The ids of a first copy that no other row has had.  No database generates 0 or less."""
        kept, prefixes, numbers = self._tables.kept(self._flow.entity), self._prefixes, self._numbers
        plain = {
            at: numbers[at] if numbers[at] >= 0 else as_id(self._own_keys[at]) for at in places if not prefixes[at]
        }
        wanted = {place: id for place, id in plain.items() if id is not None and (id in kept or -ID_MAX <= id <= 0)}
        if not wanted:
            return {}
        freed, ids = pairs.db.highest_freed(self._flow), set(wanted.values())
        taken = pairs.taken(ids)
        return {place: id for place, id in wanted.items() if not 0 < id <= freed and id not in taken}

    def _takes_ids(self, pairs: Pairs) -> bool:
        """Whether a row's id is known before it is inserted."""
        return pairs.db.takes_ids or self._flow.entity not in self._tables.generated

    def _new_ids(self, pairs: Pairs, places: Places, chosen: Ids) -> Ids:
        """`chosen` are those of other rows that are about to be inserted."""
        entity = self._flow.entity
        if self._equal_ids is not None and self._equal_ids.has_range:  # the highest ids may be from another range
            return dict(zip(places, pairs.db.take(self._flow, len(places), -ID_MAX), strict=True))
        above = max(pairs.highest_row() or 0, pairs.highest_paired(), self._tables.kept(entity).stop - 1)
        above = max([above, *chosen.values()])
        if entity in self._tables.generated:
            return dict(zip(places, pairs.db.take(self._flow, len(places), above), strict=True))
        return {place: id for id, place in enumerate(places, above + 1)}  # in a table that only the hub writes

    def _insert_unnumbered(self, pairs: Pairs, places: Places) -> Ids:
        """A row that refers to itself is inserted with a null there, and then updated."""
        answers = dict(zip(places, pairs.db.insert(self._flow, self._translated(places, {})), strict=True))
        self._results |= {place: result for place, (_, result) in answers.items()}
        ids = {place: id for place, (id, _) in answers.items() if id is not None}
        pairs.remove(ids.values())  # of a table that was emptied, and counts from 1 again
        loops = {}
        for place, id in ids.items() if self._self_references else ():
            if changed := {column: id for column in self._self_references if self._is_itself(place, column)}:
                (whole,) = self._translated([place], {place: id})
                loops[place] = dataclasses.replace(whole, changed=changed, known=dict.fromkeys(changed), is_new=False)
                loops[place].expected = loops[place].increments = None
        results = self._connector.write(self._flow, list(loops.values())) if loops else []
        self._results |= {place: result for place, result in zip(loops, results, strict=True) if result.status == "ok"}
        return ids

    def _rename(self, pairs: Pairs, write: Write) -> Result:
        """The row keeps its id, and is paired with the new key."""
        assert write.previous is not None
        ids, key = self._ids[self._flow.entity], str(write.key_data[self._table.id])
        former = str(write.previous[self._table.id])
        id, other = ids.get(former), ids.get(key)
        candidates = [each for each in (id, other) if each is not None]
        rows, known = pairs.with_rows(candidates), pairs.keys(candidates)
        if id in rows and other in rows:
            return Result("rejected", KEY_TAKEN.format(table=self._flow.resource))
        if id is not None and id in rows:
            now = pairs.db.version(self._flow) if self._table.is_read else 0
            since = max(now, *(known.since(each) + 1 for each in candidates))
            pairs.add([Pair(id, since, key)])
        elif other is not None and other in rows:  # a repeat
            id, since = other, known.since(other)
        else:
            return Result()
        self.renamed.append(RenamedId(self._flow.entity, id, former))
        event = Event(self._flow.resource, {self._table.id: id}, version=since, current=True, own=True)
        return Result(event=event if self._table.is_read else None)


def _sets(write: Write, column: str) -> bool:
    return column in write.changed or (column in write.key_data and not write.deleted)


def _with_ids(write: Write, ids: Mapping[str, int | None], own_column: str) -> Write:
    key_data, data = dict(write.key_data), dict(write.data)
    changed = data if write.changed is write.data else dict(write.changed)
    for column, id in ids.items():
        if column in key_data:
            key_data[column] = str(id)
        if data.get(column) is not None:
            data[column] = id
        if changed.get(column) is not None:
            changed[column] = id
    data.pop(own_column, None)
    changed.pop(own_column, None)
    return Write(write.key, key_data, data, changed, *_after_changed(write))
