"""Finds the columns that one stage reads, and the equalities that link its tables."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass, field

from crdtsync.query.syntax import Column, Core, Expression, Operation, Source, TableName, conjuncts
from crdtsync.query.tables import KEY
from crdtsync.query.tokens import error_at
from crdtsync.query.views.trees import all_nodes


@dataclass(eq=False)
class Use:
    """One place at which a stage names a table."""

    table: str
    source: Source
    is_root: bool = False
    parent: Use | None = None  # the next towards the root. Without one, its rows meet every row of the root
    pairs: list[tuple[str, str]] = field(default_factory=list)  # its columns, and those of the parent that they equal

    def path(self) -> list[Use]:
        """Return this use and its parents."""
        return [self] if self.parent is None else [self, *self.parent.path()]


class Lineage:
    """Traces a `select` whose names are resolved. The tables in `unlinked` need no link. Raises QueryError."""

    def __init__(self, text: str, core: Core, unlinked: Container[str]) -> None:
        self._text, self._unlinked = text, unlinked
        self.uses: list[Use] = []  # the root is the first, if there is one
        self.columns: dict[str, dict[str, Column]] = {}  # by table and name, where the stage first reads each
        self._by_alias: dict[str | None, Use] = {}  # of the last `select` with each alias
        nodes = list(all_nodes(core))
        for each in nodes:
            if isinstance(each, Core):
                self._link(each, self._uses(each, is_outermost=each is core))
        for column in nodes:
            if isinstance(column, Column) and column.name != KEY and (use := self._by_alias.get(column.table)):
                self.columns[use.table].setdefault(column.name, column)

    def _uses(self, core: Core, *, is_outermost: bool) -> list[Use]:
        uses = [
            Use(source.table.name, source, is_root=is_outermost and source is core.sources[0])
            for source in core.sources
            if isinstance(source.table, TableName)
        ]
        for use in uses:
            self._by_alias[use.source.alias] = use
            self.columns.setdefault(use.table, {})
        self.uses += uses
        return uses

    def _link(self, core: Core, uses: list[Use]) -> None:
        """Give each table of a `select` its parent, from the conditions that every joined row has to meet."""
        required = conjuncts(core.where)
        required += [test for each in core.sources if not each.join.startswith("left") for test in conjuncts(each.on)]
        waiting = [use for use in uses if not use.is_root]
        while waiting:
            for use in waiting:
                if self._find_parent(use, [*conjuncts(use.source.on), *required], waiting):
                    break
            else:
                crossed = [each for each in waiting if each.source.join == "cross join" or each.table in self._unlinked]
                if not crossed:
                    source = waiting[0].source
                    problem = f"No `=` between two columns links {source.alias} to the other tables"
                    hint = "Add one, also in a subquery. If each of its rows concerns all records, use `cross join`."
                    raise error_at(self._text, source.at, problem, hint)
                use = crossed[0]
            waiting.remove(use)

    def _find_parent(self, use: Use, tests: list[Expression], waiting: list[Use]) -> bool:
        found: dict[Use, dict[tuple[str, str], None]] = {}
        for test in tests:
            sides = test.operands if isinstance(test, Operation) and test.operator == "=" else []
            columns = [side for side in sides if isinstance(side, Column)]
            for own, other in (columns, columns[::-1]) if len(columns) == 2 else ():
                parent = self._by_alias.get(other.table)
                if own.table == use.source.alias and parent is not None and parent not in waiting:
                    found.setdefault(parent, {})[own.name, other.name] = None
        if found:
            use.parent = max(found, key=lambda parent: parent.path()[-1].is_root)
            use.pairs = list(found[use.parent])
        return bool(found)
