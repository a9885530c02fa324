"""Reads from the text of a trigger what it can change.  It takes every branch, and follows the routines that it calls.

Names are in lower case, and a table's name is as the text has it: `(schema, table)`, with an empty schema if none is
given.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from copy import deepcopy
from dataclasses import dataclass, field

from crdtsync.hub.connectors.sql.tokens import Token
from crdtsync.hub.connectors.sql.trigger_checks import Code, check_of, code_of
from crdtsync.hub.kit.triggers import ANY_COLUMN, Check, TableChange, TriggerEvent

Name = tuple[str, str]

EVERY_COLUMN = frozenset([ANY_COLUMN])
END = Token(";", "", 0, 0, 0, ";")
MODIFIERS = {"INTO", "FROM", "ONLY", "TABLE", "IGNORE", "LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "QUICK"}
NOT_A_STATEMENT = {".", "FOR", "DO", "KEY", "ON", "OR"}  # before a verb, as in FOR UPDATE
BEFORE_A_STATEMENT = {";", "BEGIN", "THEN", "ELSE", "LOOP"}
AFTER_ASSIGNMENTS = {";", "WHERE", "FROM", "RETURNING", "ORDER", "LIMIT"}


@dataclass
class Body:
    """What some code does."""

    stamps: set[str] = field(default_factory=set)
    changes: set[tuple[Name, TriggerEvent, frozenset[str]]] = field(default_factory=set)
    calls: set[Name] = field(default_factory=set)  # every name that is used like a routine's
    unreadable: str = ""
    passed: set[str] = field(default_factory=set)  # the row's columns that it gives to procedures
    has_outputs: bool = False  # it is a procedure that sets arguments
    code: set[Code] = field(default_factory=set)

    def with_routines(self, routines: Callable[[Name], Sequence[Body]]) -> Body:
        """`routines` gives those that a name may stand for."""
        whole, waiting = deepcopy(self), sorted(self.calls)
        while waiting:
            for routine in routines(waiting.pop()):
                whole.changes |= routine.changes
                whole.code |= routine.code
                whole.stamps |= self.passed if routine.has_outputs else set()
                whole.unreadable = whole.unreadable or routine.unreadable
                waiting += sorted(routine.calls - whole.calls)
                whole.calls |= routine.calls
        return whole

    def check(self, dialect: str, condition: Sequence[Token] = (), *, may_stamp: bool = False) -> Check | None:
        """`condition` limits the rows for which the trigger runs.  `may_stamp`: what it sets in the row is stored."""
        has_effects = bool(self.changes or self.unreadable or (may_stamp and self.stamps))
        return check_of(dialect, {*self.code, code_of(condition)}, has_effects=has_effects)

    def table_changes(self, tables: Callable[[Name], Sequence[str]]) -> tuple[TableChange, ...]:
        """`tables` gives the values of `TableChange.table` that a name may stand for."""
        found = {TableChange(table, event, columns) for name, event, columns in self.changes for table in tables(name)}
        return tuple(sorted(found, key=lambda change: (change.table, change.event, sorted(change.columns))))


def body_of(found: Sequence[Token]) -> Body:
    return _Reader(found).read()


class _Reader:
    def __init__(self, found: Sequence[Token]) -> None:
        self._tokens, self._body = [END, *found, END, END, END, END], Body(code={code_of(found)})

    def read(self) -> Body:
        for place in range(1, len(self._tokens) - 4):
            before, token, after = self._tokens[place - 1 : place + 2]
            if before.word == ".":
                continue
            if token.name:
                name, end = self._name(place)
                if self._word(end) == "(" or before.word == "CALL":
                    self._body.calls.add(name)
            if token.word == "NEW" and before.word in BEFORE_A_STATEMENT:
                self._assignment(place)
            elif token.word == "EXECUTE":
                self._body.unreadable = "it runs dynamic SQL"
            elif token.word in ("SET", "INTO", "CALL"):
                self._targets(place)
            elif token.word == "RETURN" and after.word not in ("NEW", "OLD", "NULL", "COALESCE", "CASE", ";"):
                self._body.stamps.add(ANY_COLUMN)  # another row takes the place of NEW
            elif before.word not in NOT_A_STATEMENT and after.word != "(":
                self._statement(place)
        return self._body

    def _word(self, place: int) -> str:
        return self._tokens[place].word

    def _name(self, place: int) -> tuple[Name, int]:
        """The name that begins here, and the place after it."""
        schema = ""
        while self._word(place + 1) == "." and self._tokens[place + 2].name:
            schema, place = self._tokens[place].name, place + 2
        return (schema, self._tokens[place].name), place + 1

    def _until(self, start: int, words: set[str]) -> Iterator[int]:
        """The places before one of the words, at the depth of the token before `start`."""
        depth = self._tokens[start - 1].depth
        for place in range(start, len(self._tokens)):
            token = self._tokens[place]
            if token.word == ";" or token.depth < depth or (token.depth == depth and token.word in words):
                return
            if token.depth == depth:
                yield place

    # -- the row that is being written

    def _assignment(self, place: int) -> None:
        (row, column), end = self._name(place)
        if self._word(end) in ("=", ":=", "["):
            self._body.stamps.add(column if row else ANY_COLUMN)

    def _targets(self, place: int) -> None:
        """SET NEW.a = 1, NEW.b = 2, and SELECT ... INTO NEW.a.  A procedure may set an argument that is a column."""
        if self._word(place) == "CALL":
            start = self._name(place + 1)[1] + 1
            places = range(start, max(self._until(place + 1, set()), default=start))
            starts = [at for at in places if self._word(at - 1) in ("(", ",") and self._word(at + 3) in (")", ",")]
            self._body.passed.update(self._name(at)[0][1] for at in starts if self._word(at) == "NEW")
            return
        for at in self._until(place + 1, {"FROM", "SELECT", "VALUES", "WHERE"}):
            if self._word(at) == "NEW" and (at == place + 1 or self._word(at - 1) in (",", "STRICT")):
                row, column = self._name(at)[0]
                self._body.stamps.add(column if row else ANY_COLUMN)

    # -- other rows

    def _statement(self, place: int) -> None:
        verb = self._word(place)
        if verb not in ("INSERT", "REPLACE", "MERGE", "UPDATE", "DELETE", "TRUNCATE"):
            return
        start = place + (3 if self._word(place + 1) == "OR" else 1)
        while self._word(start) in MODIFIERS:
            start += 1
        if not self._tokens[start].name or self._word(start) in ("SET", "VALUES", "DEFAULT", "WHEN"):  # within MERGE
            return
        if verb == "UPDATE":
            self._update(start)
        elif verb in ("DELETE", "TRUNCATE"):
            self._delete(start)
        else:
            words = {verb, *map(self._word, self._until(start, set()))}
            events: list[TriggerEvent] = ["INSERT"]
            events += ["UPDATE"] if "UPDATE" in words else []
            events += ["DELETE"] if words & {"REPLACE", "DELETE"} else []
            self._body.changes.update((self._name(start)[0], event, EVERY_COLUMN) for event in events)

    def _tables(self, start: int, ends: set[str]) -> dict[str, Name]:
        """Those of a list or a join, by their names and their aliases."""
        tables = {}
        for place in self._until(start, ends):
            if self._tokens[place].name and (place == start or self._word(place - 1) in (",", "JOIN", "FROM", "USING")):
                name, end = self._name(place)
                tables[name[1]] = tables[self._tokens[end + (self._word(end) == "AS")].name or name[1]] = name
        return tables

    def _update(self, start: int) -> None:
        tables, first = self._tables(start, {"SET"}), max(self._until(start, {"SET"}), default=start) + 2
        for place in self._until(first, AFTER_ASSIGNMENTS) if self._word(first - 1) == "SET" else ():
            if place == first or self._word(place - 1) == ",":
                alias, column = self._name(place)[0]
                if alias and alias not in tables:  # a field of a composite column
                    column = alias
                for table in [tables[alias]] if alias in tables else tables.values():
                    self._body.changes.add((table, "UPDATE", frozenset([column or ANY_COLUMN])))

    def _delete(self, start: int) -> None:
        """MySQL may name the tables by the aliases of a join that follows."""
        listed = [start, *self._until(start + 1, {"FROM", "USING", "WHERE", "RETURNING", "ORDER"})]
        names = [self._name(place)[0] for place in listed if place == start or self._word(place - 1) == ","]
        joined = self._tables(listed[-1] + 2, {"WHERE"}) if self._word(listed[-1] + 1) in ("FROM", "USING") else {}
        for name in names:
            self._body.changes.add((name if name[0] else joined.get(name[1], name), "DELETE", EVERY_COLUMN))
