"""Finds the partitions of one stage that changed rows affect, and computes those in steps."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from decimal import Decimal
from json.encoder import encode_basestring_ascii
from typing import Any

from crdtsync.errors import QueryError
from crdtsync.query.views.definition import Definition
from crdtsync.query.views.partitions import LISTED, Partitions
from crdtsync.query.views.stage import Stage
from crdtsync.query.views.workspace import Workspace, digest_of

Values = dict[str, Any]
ROOTS_AT_ONCE = 2000


@dataclass
class Step:
    """The present result for some partitions."""

    partitions: list[str]
    rows: dict[str, Values | None] = field(default_factory=dict)  # by key; None: the result no longer has it
    problems: dict[str, str] = field(default_factory=dict)  # by partition, why rows of it are left out


class Keys:
    """The keys of a query's result. They are made as in the hub: several parts are escaped, and joined with `/`."""

    def __init__(self, definition: Definition) -> None:
        self._definition = definition

    def partition_of(self, key: str) -> str:
        """Return the partition of a key."""
        return _partition_name(self._definition.partition_parts(key))

    def assign(self, rows: list[Values], step: Step) -> tuple[dict[str, Values], set[str]]:
        """Return the rows that have a key of their own, and the keys that several have."""
        keyed, names = [], self._definition.key
        for row in rows:
            parts = [_text(row[name]) for name in names]
            if "" in parts:
                name = names[parts.index("")]
                problem = f"A row has no text, number or date in {name!r}, which is in the key. Add a `where` for it."
                step.problems[_partition_name(parts[at] for at in self._definition.partition)] = problem
            else:
                keyed.append((parts[0] if len(parts) == 1 else "/".join(map(_escaped, parts)), row))
        ambiguous = {key for key, count in Counter(key for key, _ in keyed).items() if count > 1}
        for key in ambiguous:
            problem = f"Several rows have the key {key!r:.200}. Add a column to `key`, or group by it."
            step.problems[self.partition_of(key)] = problem
        return {key: row for key, row in keyed if key not in ambiguous}, ambiguous


class InnerKeys:
    """The keys of an earlier stage's rows, which may be equal: the partition, and a digest if that has several rows."""

    def __init__(self, stage: Stage) -> None:
        self._columns = stage.partition_columns

    def partition_of(self, key: str) -> str:
        """Return the partition of a key."""
        return key.partition("\t")[0]

    def assign(self, rows: list[Values], step: Step) -> tuple[dict[str, Values], set[str]]:
        """Return the rows by their keys, none of which is ambiguous."""
        by_partition: defaultdict[str, list[Values]] = defaultdict(list)
        for row in rows:
            by_partition[_partition_name(_text(row.pop(name)) for name in self._columns)].append(row)
        keyed = {partition: own[0] for partition, own in by_partition.items() if len(own) == 1}
        copies: Counter[str] = Counter()
        for partition, own in by_partition.items():
            for row in own if len(own) > 1 else ():
                name = f"{partition}\t{digest_of(row)}"
                copies[name] += 1
                keyed[f"{name}\t{copies[name]}"] = row
        return keyed, set()


class Computation:
    """Computes one stage. Its methods raise QueryError and sqlite3.Error."""

    def __init__(self, stage: Stage, keys: Keys | InnerKeys, workspace: Workspace, partitions: Partitions) -> None:
        self.stage, self._keys, self._workspace, self._partitions = stage, keys, workspace, partitions
        self._is_all_due = True  # and the root's rows have yet to be placed in their partitions

    # -- changes

    def before_change(self, table: str, keys: list[str]) -> None:
        """Take note of rows that are about to be written to the workspace."""
        self._mark_linked(table, keys)

    def after_change(self, table: str, keys: list[str], has_other_kinds: bool) -> None:
        """Take note of the same rows once they are written."""
        self._is_all_due |= has_other_kinds
        if self._is_root(table) and not self._is_all_due:
            self._place(keys)
        self._mark_linked(table, keys)

    def adopt(self, keys: Iterable[str], due: bool) -> None:
        """Note that the caller has rows under these keys which may not be the result's."""
        if partitions := {key: self._keys.partition_of(key) for key in keys}:
            self._partitions.add_results(partitions)
            self._partitions.mark(partitions.values() if due else ())

    def _is_root(self, table: str) -> bool:
        return self.stage.root is not None and self.stage.root.table == table

    def _mark_linked(self, table: str, keys: list[str]) -> None:
        """Make the partitions due that these rows belong to now."""
        if self._is_all_due:
            return
        if self._is_root(table):
            self._partitions.mark_roots(LISTED, [json.dumps(keys)])
        for use, statement in self.stage.reach.items():
            if use.table != table:
                continue
            if statement is None:
                self._is_all_due = True
                return
            plan, parameters = self._workspace.bound(statement, keys)
            self._partitions.mark_roots(f"in ({plan.sql})", parameters)

    def _place(self, keys: list[str]) -> None:
        """Put rows of the root into their partitions."""
        assert self.stage.placement is not None
        rows = (row.values() for row in self._workspace.rows(self.stage.placement, keys))
        self._partitions.place(keys, {key: _partition_name(map(_text, parts)) for key, *parts in rows})

    def _mark_all(self) -> None:
        """Make the partitions due that the root's rows were in, and those that they are in now."""
        if self.stage.is_single:  # a total of no rows is a row too
            self._partitions.mark([_partition_name([])])
        if self.stage.root is not None:
            self._partitions.mark_all()
            self._partitions.forget_roots()
            root = self._workspace.tables[self.stage.root.table]
            listing = self._workspace.connection.execute(f"select key from {root.name}")
            while some := listing.fetchmany(ROOTS_AT_ONCE):
                self._place([key for (key,) in some])
            self._partitions.mark_all()
        self._is_all_due = False

    # -- the result

    def has_due(self) -> bool:
        """Return whether any partition has yet to be computed."""
        return self._is_all_due or self._partitions.has_due()

    def step(self) -> Step | None:
        """Compute the next partitions, or return None if none is due."""
        if self._is_all_due:
            self._mark_all()
        return self._step(self._partitions.take_due())

    def step_again(self, after: str) -> Step | None:
        """Compute the next partitions that are not due, in the order of their names."""
        return self._step(self._partitions.not_due_after(after))

    def _step(self, partitions: list[str]) -> Step | None:
        if not partitions:
            return None
        self._workspace.bound(self.stage.rows, [])  # an error of the compiler concerns all partitions
        step = Step(partitions)
        self._compute(partitions, step)
        return step

    def _compute(self, partitions: list[str], step: Step) -> None:
        """Values for which the query fails hold up only their own partition."""
        try:
            rows = self._workspace.rows(self.stage.rows, self._partitions.roots_of(partitions))
        except QueryError as error:
            if len(partitions) == 1:
                step.problems[partitions[0]] = error.message
            else:
                self._compute(partitions[::2], step)
                self._compute(partitions[1::2], step)
            return
        found, ambiguous = self._keys.assign(rows, step)
        had = self._partitions.results_of(partitions)
        gone = {key: partition for key, partition in had.items() if key not in found and key not in ambiguous}
        self._partitions.remove_results(gone)
        self._partitions.add_results({key: self._keys.partition_of(key) for key in found if key not in had})
        step.rows |= dict.fromkeys(gone) | found


def _partition_name(parts: Iterable[str]) -> str:
    """Return the parts as a JSON list, several times as fast as `json.dumps`."""
    return f"[{', '.join(map(encode_basestring_ascii, parts))}]"


def _text(value: Any) -> str:
    """Return a value as a part of a key; "" if it cannot be one."""
    if type(value) is str:
        return value
    if value is None or isinstance(value, dict | list | bytes):
        return ""
    if isinstance(value, bool | float | Decimal):  # the same number is the same key, whatever its column's type
        number = Decimal(str(value) if isinstance(value, float) else value)
        text = f"{number:f}" if number else "0"
        return text.rstrip("0").rstrip(".") if "." in text else text
    return str(value)


def _escaped(part: str) -> str:
    return part.replace("%", "%25").replace("/", "%2F")
