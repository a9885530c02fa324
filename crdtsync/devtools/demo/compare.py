"""Compares the expected results with each replica's, value by value. The report shows only totals."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from crdtsync.devtools.demo.expected import EXACT, ONE_OF, Sections

EXAMPLES = 5  # differences that are printed in full


@dataclass
class TableRow:
    """One row of the report's table: its label, the expected total and each replica's total."""

    section: str
    name: str  # "" for the total of a section
    expected: int
    found: dict[str, int]
    differences: int = 0


@dataclass
class Comparison:
    lines: list[TableRow] = field(default_factory=list)
    compared: int = 0  # values compared, summed over the replicas
    differences: int = 0
    examples: list[str] = field(default_factory=list)

    def add_difference(self, row: TableRow, text: str) -> None:
        row.differences += 1
        self.differences += 1
        if len(self.examples) < EXAMPLES:
            self.examples.append(text)


PER_CARRIER = ("flights per carrier", "delay minutes per carrier", "aircraft per carrier")


def compare(expected: Sections, replicas: dict[str, Sections]) -> Comparison:
    """Compare the expected results with those of each replica."""
    result = Comparison()
    for name in sorted(expected["flights per carrier"]):
        for section in PER_CARRIER:
            result.lines.append(compare_names(result, expected, replicas, section, name, [name]))
    for section in (*EXACT, *ONE_OF):
        per_carrier = section in PER_CARRIER
        names = every_name(section, expected, replicas)
        shown = set(expected["flights per carrier"]) if per_carrier else set()
        rest = [name for name in names if name not in shown]
        if rest or not per_carrier:
            result.lines.append(compare_names(result, expected, replicas, section, "", rest))
    for extra in sorted({name for sections in replicas.values() for name in sections} - set(expected)):
        names = every_name(extra, expected, replicas)
        result.lines.append(compare_names(result, expected, replicas, extra, "", names))
    return result


def every_name(section: str, expected: Sections, replicas: dict[str, Sections]) -> list[str]:
    """Return a section's names from all sources, so that unexpected entries in a replica are caught too."""
    names = set(expected.get(section, {}))
    for sections in replicas.values():
        names.update(sections.get(section, {}))
    return sorted(names)


def compare_names(
    result: Comparison, expected: Sections, replicas: dict[str, Sections], section: str, name: str, names: list[str]
) -> TableRow:
    """Compare the given names in a section and return their table row."""
    wanted = expected.get(section, {})
    one_of = section in ONE_OF
    row = TableRow(section, name, sum(size(wanted.get(each), one_of) for each in names), {})
    for replica, sections in replicas.items():
        shown = sections.get(section, {})
        row.found[replica] = sum(size(shown.get(each), one_of) for each in names)
    for each in names:
        values = {replica: sections.get(section, {}).get(each) for replica, sections in replicas.items()}
        right = wanted.get(each)
        if right is not None or any(value is not None for value in values.values()):
            result.compared += len(values)
        if one_of:
            check_one_of(result, row, f"{section}, {each}", right or [], values)
        else:
            for replica, value in values.items():
                if value != right:
                    text = f"{section}, {each}: {replica} shows {short(value)}, expected {short(right)}"
                    result.add_difference(row, text)
    return row


def check_one_of(result: Comparison, row: TableRow, what: str, right: list[str], values: dict[str, Any]) -> None:
    """Check a register with concurrent writers. All replicas must hold the same value: one writer's last."""
    for replica, value in values.items():
        if value not in right:
            result.add_difference(row, f"{what}: {replica} shows {short(value)}, expected one of {short(right)}")
    if len({repr(value) for value in values.values()}) > 1:
        result.add_difference(row, f"{what}: the replicas differ: {short(values)}")


def size(value: Any, one_of: bool) -> int:
    """Return a value's contribution to its section's total: a number's value, a list's length, or 1 for a register."""
    if value is None:
        return 0
    if one_of or isinstance(value, str):
        return 1
    return value if isinstance(value, int) else len(value)


def short(value: Any) -> str:
    text = "nothing" if value is None else str(value)
    return text if len(text) <= 100 else f"{text[:97]}..."
