"""Repeats in a new table what an application has done to the old one since its baseline; see `journal.py`.

The statements carry no mark, so the hub reads them as the application's edits, and delivers them.  An edit is left out
if its row cannot be told from others, if the source has changed the same value, or if the new table refuses it.  A
counter gets the difference, and a row whose parent has been deleted gets what its foreign key would have done.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from decimal import Decimal
from typing import Any

from crdtsync.hub.connectors.sql.dialect import Unreadable
from crdtsync.hub.connectors.sql.journal import Journal, as_text
from crdtsync.hub.connectors.sql.orphans import RULES, Orphans, ruled
from crdtsync.hub.connectors.sql.refusals import Refused
from crdtsync.hub.connectors.sql.switching import Reference, Replayed, Switch, insertion, updating
from crdtsync.hub.connectors.sql.tally import Difference, Values, new_tally
from crdtsync.hub.kit.catalogue import SchemaRefused
from crdtsync.hub.kit.waiting import pause
from crdtsync.hub.spec import Flow

log = logging.getLogger("crdtsync.hub")

FEW_ENTRIES = 100  # after a round with no more, the rest is left for the time of the lock
ROUNDS_MAX = 10  # before the lock, since the application may write faster than its edits are repeated


class Replay:
    """It calls `on_loss` when it leaves an edit out, and `on_orphan` when it applies a foreign key's rule to one.

    Each method may raise SchemaRefused and Unavailable.
    """

    def __init__(
        self, switch: Switch, flow: Flow, tables: Replayed, on_loss: Callable[[], None], on_orphan: Callable[[], None]
    ) -> None:
        self._switch, self._flow, self._key, self._db = switch, flow, tables.key, switch.rows()
        self._tables, self._on_loss, self._on_orphan = tables, on_loss, on_orphan
        self._orphans = Orphans(switch, self._db, flow, tables)
        with self._db.session():
            self._old, self._new = self._db.table_of(tables.old), self._db.table_of(tables.new)
            earlier = self._db.table_of(tables.baseline).columns
        stored = [name for name, column in self._old.columns.items() if name in earlier and not column.generated]
        writable = {name for name, column in self._new.columns.items() if not column.generated}
        self._names = {name: tables.names[name] for name in stored if tables.names.get(name) in writable}
        self._compared = [name for name in stored if name in self._names or name in self._key]
        self._counters = {flow.column_for(name) for name, field in flow.fields.items() if field.merge == "sum"}
        self._has_key = bool(self._key) and self._names.keys() >= set(self._key)
        self._journal = Journal(switch, self._db, flow, tables, self._compared)
        sought = [self._names[name] for name in (self._key if self._has_key else self._names)]
        self._terms = switch.index_terms(self._db, self._new, sought, are_key=self._has_key)

    @property
    def has_common_columns(self) -> bool:
        """Otherwise no edit can be repeated, and no method may be called."""
        return bool(self._names)

    def create_index(self) -> None:
        """Give the new table an index for the old one's rows, or each edit would read all of it."""
        beginnings = (set(index.columns[: len(self._terms)]) for index in self._new.indexes)
        if self._terms and not (self._has_key and set(self._terms) in beginnings):
            self._switch.create_index(self._tables.index_name, self._tables.new, list(self._terms.values()))

    def start(self) -> bool:
        """Begin the journal, and return whether triggers keep it.  `Switch.drop_triggers` ends that."""
        switch, journal = self._switch, self._tables.journal
        switch.drop_triggers(journal)
        switch.create_journal(journal, self._old, self._compared)
        try:
            switch.create_triggers(journal, self._old, self._compared)
        except SchemaRefused as error:
            if error.is_passing:
                raise
            warning = "%s: the table %s is locked while all of it is read. It cannot have a trigger, since %s"
            log.warning(warning, self._flow.system, self._tables.old, error)
            return False
        return True

    def compare(self) -> None:
        """Read the whole old table for the edits that the journal lacks."""
        try:
            self._journal.complete()
        except Refused:
            self._on_loss()

    def check(self) -> None:
        """Report what the triggers have missed, such as a TRUNCATE.  It cannot be repeated after the later edits."""
        if not self._journal.is_complete():
            self._on_loss()

    def catch_up(self) -> None:
        for _ in range(ROUNDS_MAX):
            if self.run() <= FEW_ENTRIES:
                return

    def run(self) -> int:
        """Repeat the journal's pending entries, and return their number."""
        key = [name for name in self._key if name in self._compared]
        with new_tally(key) as pending, new_tally(key) as refused:
            self._journal.read_pending(pending)
            if not pending.size:
                return 0
            with self._db.attempt(self._flow):
                for edit in pending.edits():
                    for difference in () if self._try(edit) else edit:
                        refused.add(difference)
                for edit in refused.edits():  # a later edit may have freed a unique value
                    if not self._try(edit):
                        self._on_loss()
                self._journal.mark_as_done(pending)
            return pending.size

    def _try(self, edit: list[Difference]) -> bool:
        """Return False if the database refuses it.  Nothing has changed then."""
        pause(0)
        try:
            with self._db.attempt(self._flow):
                if not self._repeat(edit):
                    self._on_loss()
        except (Refused, Unreadable, ArithmeticError):
            return False
        return True

    # -- single edits.  Each returns whether the new table has it now

    def _repeat(self, edit: list[Difference]) -> bool:
        first, last = edit[0], edit[-1]
        if not self._key:
            return self._insert(*first) if first.gain > 0 else self._remove(*first)
        match [each.gain for each in edit]:
            case [-1]:
                return self._delete(first.row)
            case [-1, 1]:
                return self._change(first.row, last.row)
            case [1]:
                return self._insert(last.row, 1, 0 if self._has_key else None)
        return False  # the old table's key is not unique

    def _insert(self, row: Values, gain: int, had: int | None) -> bool:
        if not self._can_apply_rules(broken := self._orphans.broken(row)):
            return False
        left = ruled(row, broken)
        return left is None or self._add_copies(left, gain, had if self._has_key or not broken else None)

    def _change(self, before: Values, after: Values) -> bool:
        if not self._can_apply_rules(broken := self._orphans.broken(after, before)):
            return False
        left = ruled(after, broken)
        return self._delete(before) if left is None else self._update(before, left)

    def _remove(self, row: Values, gain: int, had: int | None) -> bool:
        """The source may have applied a foreign key's rule to the row, which gives a row without a key other values."""
        if self._remove_copies(row, gain, had):
            return True
        left = ruled(row, self._orphans.broken(row))
        return left is None or (left != row and self._remove_copies(left, gain, None))

    def _can_apply_rules(self, broken: list[Reference]) -> bool:
        if broken:
            self._on_orphan()
        return all(each.on_delete in RULES for each in broken)

    def _delete(self, row: Values) -> bool:
        if where := self._only_row(row):
            self._db.run([f"DELETE FROM {self._new.rows} WHERE {where}"])
        return bool(where) or (self._has_key and not self._count(self._with_key(row)))

    def _update(self, before: Values, after: Values) -> bool:
        if not (where := self._only_row(before)):
            return False
        changed = [name for name in self._names if before[name] != after[name]]
        values: dict[str, str] = {}
        for name in changed:
            if (new := self._names[name]) in self._counters:
                values[new] = self._increased(new, _number(after[name]) - _number(before[name]), where)
            elif self._count(f"{where} AND ({self._having(before, [name])} OR {self._having(after, [name])})"):
                values |= self._literals(after, [name])
        if values:
            self._db.run([updating(self._new, values, where)])
        return len(values) == len(changed)

    def _increased(self, column: str, amount: Decimal, where: str) -> str:
        """Return the SQL of a counter's new value.  SQLite would add decimals as floats."""
        if not self._switch.is_transactional:  # the new table is not locked, so another write may come in between
            return f"COALESCE({self._new.quote(column)}, 0) + ({amount:f})"
        query = f"SELECT {self._new.quote(column)} FROM {self._new.rows} WHERE {where}"
        ((present,),) = self._db.read(self._new, query)
        return self._db.written_literal(self._new, column, f"{_number(present) + amount:f}")

    def _add_copies(self, row: Values, gain: int, had: int | None) -> bool:
        """The source may have got the row just before its migration, although the hub has had no answer."""
        lacking = gain if had is None else gain - max(self._count(self._equal_to(row)) - had, 0)
        given = [old for old, new in self._names.items() if row[old] is not None or self._new.columns[new].nullable]
        self._db.run([insertion(self._db, self._new, self._literals(row, given or self._names))] * lacking)
        return True

    def _remove_copies(self, row: Values, gain: int, had: int | None) -> bool:
        db, table, where = self._db, self._new, self._equal_to(row)
        present = self._count(where)
        surplus = min(-gain, present) if had is None else max(min(had, present) - (had + gain), 0)
        if table.key:
            keys = db.read(table, f"SELECT {db.selections(table, table.key)} FROM {table.rows} WHERE {where}")
            conditions = [db.any_of(table, table.key, [key]) for key in list(keys)[:surplus]]
        else:
            conditions = [db.one_row(table, where)] * surplus
        db.run([f"DELETE FROM {table.rows} WHERE {each}" for each in conditions])
        return present > 0

    def _only_row(self, row: Values) -> str:
        """Return the condition for the row in the new table, unless none or several may be meant."""
        conditions = [self._with_key(row), self._equal_to(row)] if self._has_key else [self._equal_to(row)]
        return next((each for each in conditions if self._count(each) == 1), "")

    def _count(self, where: str) -> int:
        ((count,),) = self._db.read(self._new, f"SELECT count(*) FROM {self._new.rows} WHERE {where}")
        return int(count)

    def _with_key(self, row: Values) -> str:
        values = self._literals(row, self._key)
        return " AND ".join(f"{self._new.quote(name)} = {value}" for name, value in values.items())

    def _equal_to(self, row: Values) -> str:
        narrowing = [self._with_key(row)] if self._has_key else self._in_index(row)
        return " AND ".join([*narrowing, self._having(row, self._names)])

    def _in_index(self, row: Values) -> list[str]:
        indexed = ((new, row[old]) for old, new in self._names.items() if new in self._terms)
        return [self._switch.index_condition(self._db, self._new, name, value) for name, value in indexed]

    def _having(self, row: Values, names: Iterable[str]) -> str:
        return " AND ".join(
            f"{self._new.quote(name)} IS NULL" if value is None else self._db.has_value(self._new, name, value)
            for name, value in ((self._names[each], row[each]) for each in names)
        )

    def _literals(self, row: Values, names: Iterable[str]) -> dict[str, str]:
        pairs = ((name, self._names[name]) for name in names)
        return {new: self._switch.carried(self._db, row[old], (self._old, old), (self._new, new)) for old, new in pairs}


def _number(value: Any) -> Decimal:
    return Decimal(as_text(value or 0))
