"""One `select` that can be kept current, and the statements that do it. The parameter of each is a list of keys."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import replace
from itertools import pairwise

from crdtsync.query.parser import parse
from crdtsync.query.syntax import Column, Core, Expression, Output, Select, Statement
from crdtsync.query.tables import KEY
from crdtsync.query.views.lineage import Lineage, Use
from crdtsync.query.views.trees import both, numbered, quoted, window_calls, written

AMONG_KEYS = f"{KEY} in (select value from json_each(?))"


class Stage:
    """`terms` are the expressions over the root that name a row's partition. Raises QueryError.

    `table` is the name under which later stages read the result, and is empty for the last stage. The rows of such a
    result need no key, so they end with the terms, as `partition_columns`. Without terms there is at most one row.
    """

    def __init__(self, text: str, core: Core, terms: list[Expression], table: str, unlinked: Container[str]) -> None:
        self.table, self.is_single = table, not terms
        self.partition_columns = [f"p{at}" for at in range(len(terms))] if table else []
        hidden = [Output(term, name, True) for term, name in zip(terms, self.partition_columns, strict=False)]
        core = replace(core, outputs=[*core.outputs, *hidden])
        self.has_windows = bool(window_calls(core.outputs))
        lineage = Lineage(text, core, unlinked)
        self.uses, self.columns = lineage.uses, lineage.columns
        self.root = self.uses[0] if core.sources else None
        # For some rows of each other table, the keys of the root's rows that they are linked to. None: all.
        self.reach = {use: _reach(use) for use in self.uses if not use.is_root}
        self.placement: Statement | None = None  # for some rows of the root, the key and the terms
        if self.root is not None:
            source = self.root.source
            among = written(f"{quoted(source.alias)}.{AMONG_KEYS}", core.at)
            outputs = numbered([Column(core.at, source.alias, KEY, False), *terms])
            self.placement = _statement(text, Core(core.at, outputs=outputs, sources=[source], where=among))
            core = replace(core, where=among if core.where is None else both(among, core.where))
        self.rows = _statement(text, core)  # the result for some rows of the root

    def indexes(self, table: str) -> list[tuple[str, ...]]:
        """Return the indexes that following the links needs, in both directions. Each lists rows in key order."""
        found = [[own for own, _ in use.pairs] for use in self.uses if use.table == table]
        found += [[other for _, other in use.pairs] for use in self.uses if use.parent and use.parent.table == table]
        return [(*dict.fromkeys(names), KEY) for names in found if names and KEY not in names]


def _statement(text: str, core: Core) -> Statement:
    return Statement(text, Select(core.at, parts=[core]), False, {}, {0: 0})


def _reach(use: Use) -> Statement | None:
    path = use.path()
    if not path[-1].is_root:
        return None
    joins = joined(path, "cross join")  # which SQLite does not reorder
    return parse(f"select t{len(path) - 1}.{KEY} from {joins} where t0.{AMONG_KEYS}")


def joined(path: list[Use], join: str) -> str:
    """Return the tables of a path as a `from` clause, in which they are t0, t1, and so on."""
    words = [f"{quoted(path[0].table)} t0"]
    for at, (child, parent) in enumerate(pairwise(path)):
        tests = (f"t{at}.{quoted(own)} = t{at + 1}.{quoted(other)}" for own, other in child.pairs)
        words.append(f"{join} {quoted(parent.table)} t{at + 1} on {' and '.join(tests)}")
    return " ".join(words)
