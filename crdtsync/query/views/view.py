"""Takes changed records, passes them through the stages of a query, and gives out the affected rows in steps."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from crdtsync.query.views.computation import Computation, InnerKeys, Keys, Step, Values
from crdtsync.query.views.definition import Definition
from crdtsync.query.views.partitions import Partitions
from crdtsync.query.views.stage import Stage
from crdtsync.query.views.totals import BUCKETS, bucket_of
from crdtsync.query.views.workspace import Rows, Workspace

PARTITIONS_AT_ONCE = 500
WINDOW_ROWS_AT_ONCE = 10_000  # a window gives a row for each of a partition's, so 500 partitions may be too many
EVERY_PARTITION = "[...]"  # has the problem of an earlier stage


class View:
    """For one thread. After an exception it must be closed. Its methods raise QueryError and sqlite3.Error.

    A stage is computed only once the earlier ones are current, so no row of the result mixes old and new values. While
    the query fails for some values in an earlier stage, it is not known which rows depend on them, and all are held.
    """

    def __init__(self, definition: Definition, is_stopping: Callable[[], bool] = lambda: False) -> None:
        self.definition, self._is_stopping = definition, is_stopping
        self._workspace, self._keys = Workspace(definition, is_stopping), Keys(definition)
        computations = [self._computation(number, stage) for number, stage in enumerate(definition.stages)]
        *self._inner, self._last = computations
        self._readers = {
            table: [each for each in computations if table in each.stage.columns] for table in definition.copied
        }
        self._workspace.connection.execute("begin")  # for good: a commit would only cost time
        self._problems: dict[Computation, dict[str, str]] = {each: {} for each in self._inner}  # by partition
        self.held_by = ""  # the problem of an earlier stage that the last step has reported
        self.unseen = {(table, name) for table, names in definition.columns.items() for name in names}  # in any record

    def _computation(self, number: int, stage: Stage) -> Computation:
        rows_max = WINDOW_ROWS_AT_ONCE if stage.has_windows else None
        partitions = Partitions(self._workspace.connection, number, PARTITIONS_AT_ONCE, rows_max)
        return Computation(stage, InnerKeys(stage) if stage.table else self._keys, self._workspace, partitions)

    def close(self) -> None:
        """Delete the copy."""
        self._workspace.connection.close()

    def check(self) -> None:
        """Raise QueryError for what only the compiler or SQLite finds, such as an unknown function."""
        for stage in self.definition.stages:
            self._workspace.rows(stage.rows, [])

    def has_rows(self, table: str) -> bool:
        """Return whether a table has any."""
        return not self._workspace.tables[table].empty

    # -- changes

    def apply(self, table: str, records: Mapping[str, Mapping[str, Any] | None]) -> int:
        """Take the present values of some records, or None for those that do not exist.

        Returns how many of them have changed in a column that the query reads.
        """
        return self._write(table, {key: self._used(table, each) for key, each in records.items()})

    def adopt(self, keys: Iterable[str], *, due: bool = True) -> None:
        """Note that the caller has rows under these keys which may not be the result's."""
        self._last.adopt(keys, due)

    def partition_of(self, key: str) -> str:
        """Return the partition of a key of the result."""
        return self._keys.partition_of(key)

    def _used(self, table: str, values: Mapping[str, Any] | None) -> Values | None:
        """Return the columns that the query reads. As in any query, a name may differ in case."""
        if values is None:
            return None
        names = self.definition.columns[table]
        if not self.unseen and names.keys() <= values.keys():
            return {name: values[name] for name in names}
        used: Values = {}
        for name in names:
            own = name if name in values else next((each for each in values if each.lower() == name.lower()), None)
            used[name] = None if own is None else values[own]
            if own is not None and self.unseen:
                self.unseen.discard((table, name))
        return used

    def _write(self, table: str, rows: Rows) -> int:
        changed = self._workspace.note_changes(table, rows)
        if not changed:
            return 0
        for column in filter(self.definition.copied[table].__contains__, BUCKETS):
            changed = {
                key: row if row is None else row | {column: bucket_of(key, column)} for key, row in changed.items()
            }
        keys, readers = list(changed), self._readers[table]
        for reader in readers:
            reader.before_change(table, keys)
        has_other_kinds = self._workspace.write(table, changed)
        for reader in readers:
            reader.after_change(table, keys, has_other_kinds)
        return len(changed)

    # -- the result

    def has_due(self) -> bool:
        """Return whether anything has yet to be computed, and is not held."""
        for computation in self._inner:
            if computation.has_due():
                return True
            if self._problems[computation]:
                return False
        return self._last.has_due()

    def step(self) -> Step | None:
        """Compute the next partitions, or return None if none is due. The caller must take over all their rows."""
        if (problem := self._compute_inner()) is None:
            return None
        before, self.held_by = self.held_by, problem
        if problem:
            return None if problem == before else Step([EVERY_PARTITION], problems={EVERY_PARTITION: problem})
        return Step([EVERY_PARTITION]) if before else self._last.step()

    def step_again(self, after: str) -> Step | None:
        """Compute partitions that are not due, so the caller should have their rows already. Call `step` first.

        They are the next in the order of their names. Returns None if there is none after this one.
        """
        return None if self.held_by else self._last.step_again(after)

    def inner_steps_again(self) -> Iterator[int]:
        """Compute the earlier stages again, and yield for each step how many rows differed. Call `step` before each."""
        for computation in self._inner:
            after = ""
            while not self.held_by and (step := computation.step_again(after)) is not None:
                yield self._pass_on(computation, step)
                after = step.partitions[-1]

    def _compute_inner(self) -> str | None:
        """Bring the earlier stages up to date. Returns the first problem or "", and None if it has to stop."""
        for computation in self._inner:
            while (step := computation.step()) is not None:
                self._pass_on(computation, step)
                if self._is_stopping():
                    return None
            if problems := self._problems[computation]:
                return f"{next(iter(problems.values()))} Every record may depend on that value, so all wait."
        return ""

    def _pass_on(self, computation: Computation, step: Step) -> int:
        problems, table = self._problems[computation], computation.stage.table
        for partition in step.partitions if problems else ():
            problems.pop(partition, None)
        problems |= step.problems
        read = self.definition.copied[table]
        rows = {key: row and {name: row[name] for name in row if name in read} for key, row in step.rows.items()}
        return self._write(table, rows)
