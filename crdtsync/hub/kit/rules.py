"""The indexes, checks and other rules of a table, in terms that all databases share."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Literal

# `enum` limits a column to its `labels`.  `stamp` sets a column to the present time when its row is updated.
RuleKind = Literal["index", "unique index", "check", "enum", "stamp", "default", "constraint"]
OF_A_COLUMN = ("enum", "stamp", "default")  # these have their column's name


@dataclass(frozen=True, slots=True)
class Formula:
    """An expression of SQL.  Its `operator` is one of standard SQL, or `column`, `number`, `text` or `boolean`."""

    operator: str
    operands: tuple[Formula, ...] = ()
    value: str = ""  # the name of the column, or the constant without quotes

    @classmethod
    def column(cls, name: str) -> Formula:
        return cls("column", value=name)

    @classmethod
    def one_of(cls, column: str, labels: Iterable[str]) -> Formula:
        return cls("IN", (cls.column(column), *(cls("text", value=label) for label in labels)))

    def columns(self) -> Iterator[str]:
        if self.operator == "column":
            yield self.value
        for operand in self.operands:
            yield from operand.columns()

    def renamed(self, names: Mapping[str, str]) -> Formula:
        value = names[self.value] if self.operator == "column" else self.value
        return Formula(self.operator, tuple(each.renamed(names) for each in self.operands), value)


@dataclass(frozen=True, slots=True)
class Rule:
    kind: RuleKind
    name: str  # no other rule of this kind has it in the table
    parts: tuple[Formula, ...] = ()  # what an index sorts by, or the one column that the rule is about
    condition: Formula | None = None  # what a check demands, or which rows an index has
    descending: tuple[int, ...] = ()  # the places of those parts
    has_prefix: bool = False  # an index that has only the beginning of long values
    obstacle: str = ""  # why no other kind of database can have it

    def __str__(self) -> str:
        if self.kind in OF_A_COLUMN:
            return f"the {'ON UPDATE clause' if self.kind == 'stamp' else self.kind} of {self.name}"
        return f"the {self.kind} {self.name}"

    def columns(self) -> set[str]:
        return {name for formula in (*self.parts, self.condition) if formula for name in formula.columns()}

    @property
    def plain_columns(self) -> tuple[str, ...]:
        """The columns of an index that has no expression and no condition.  Otherwise it is empty."""
        is_plain = self.condition is None and all(part.operator == "column" for part in self.parts)
        return tuple(part.value for part in self.parts) if is_plain else ()

    @property
    def labels(self) -> tuple[str, ...]:
        """Return the labels of an enum."""
        return tuple(each.value for each in self.condition.operands[1:]) if self.condition else ()

    def renamed(self, names: Mapping[str, str]) -> Rule:
        parts = tuple(part.renamed(names) for part in self.parts)
        name = names.get(self.name, self.name) if self.kind in OF_A_COLUMN else self.name
        return replace(self, name=name, parts=parts, condition=self.condition and self.condition.renamed(names))
