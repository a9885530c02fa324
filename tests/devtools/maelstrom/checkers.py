"""Checkers for a history of client requests and their outcomes.

They are stricter than Maelstrom's: final reads must be equal on all nodes, no element may appear twice, and no element
may appear that was never added.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, NamedTuple

OK, FAIL, INFO = "ok", "fail", "info"  # succeeded; definitely failed; unknown outcome


class Op(NamedTuple):
    """One request of one client."""

    node: str
    kind: str  # add, read, generate
    value: Any  # what was added, or what was read
    outcome: str
    final: bool = False  # a read after the network has healed and become quiet


def final_reads(history: list[Op]) -> dict[str, list[Any]]:
    """Return each node's successful final reads."""
    reads: dict[str, list[Any]] = {}
    for op in history:
        if op.kind == "read" and op.final and op.outcome == OK:
            reads.setdefault(op.node, []).append(op.value)
    return reads


def check_set(history: list[Op], nodes: list[str]) -> list[str]:
    """Check that each final read has every acknowledged element exactly once, and none that was never added."""
    acked = {op.value for op in history if op.kind == "add" and op.outcome == OK}
    tried = {op.value for op in history if op.kind == "add"}
    problems, reads = [], final_reads(history)
    for node in nodes:
        if not reads.get(node):
            problems.append(f"{node} has no final read")
        for elements in reads.get(node, []):
            times = Counter(elements)
            if lost := acked - times.keys():
                problems.append(f"{node} has lost {sorted(lost)[:5]}")
            if invented := times.keys() - tried:
                problems.append(f"{node} has {sorted(invented)[:5]}, which nobody added")
            if twice := [element for element, count in times.items() if count > 1]:
                problems.append(f"{node} has {twice[:5]} more than once")
    for node in nodes:  # reads on one node must be monotonic
        seen: set[Any] = set()
        for op in history:
            if op.node == node and op.kind == "read" and op.outcome == OK:
                if gone := seen - set(op.value):
                    problems.append(f"{node} has shown {sorted(gone)[:5]}, and then no more")
                seen |= set(op.value)
    return problems + _unequal({node: [sorted(read) for read in values] for node, values in reads.items()})


def acceptable(history: list[Op]) -> set[int]:
    """Return the valid final sums: all acknowledged steps, plus any subset of the steps with an unknown outcome."""
    steps = [op for op in history if op.kind == "add"]
    sums = {sum(op.value for op in steps if op.outcome == OK)}
    for op in steps:
        if op.outcome == INFO:
            sums |= {known + op.value for known in sums}
    return sums


def check_counter(history: list[Op], nodes: list[str]) -> list[str]:
    """Check that every final read is an acceptable sum, and that all nodes agree."""
    sums, reads = acceptable(history), final_reads(history)
    problems = [f"{node} has no final read" for node in nodes if not reads.get(node)]
    for node, values in reads.items():
        problems += [f"{node} reads {value}, which no outcome explains" for value in values if value not in sums]
    return problems + _unequal(reads)


def check_ids(history: list[Op]) -> list[str]:
    """Check that no id was generated twice."""
    times = Counter(op.value for op in history if op.kind == "generate" and op.outcome == OK)
    return [f"{given} was given {count} times" for given, count in times.items() if count > 1]


def available(history: list[Op]) -> float:
    """Return the fraction of requests that succeeded."""
    return sum(op.outcome == OK for op in history) / max(len(history), 1)


def _unequal(reads: dict[str, list[Any]]) -> list[str]:
    values = [value for each in reads.values() for value in each]
    return [] if all(value == values[0] for value in values) else [f"nodes differ at the end: {reads}"]
