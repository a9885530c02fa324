"""Checks the final state against the history: no lost, duplicated or phantom writes, and all nodes equal."""

from __future__ import annotations

from collections import Counter
from typing import Any

from .clients import ELEMENTS, FAIL, FIELDS, INFO, OK, Op, Seen

Final = dict[str, Any]  # the final state of one node


def read(client: Any, clients: int) -> Final:
    """Read everything that the workloads wrote from one node."""
    return {
        "marks": client.gcounter("marks").value,
        "grow": sorted(client.gset("grow")),
        "set": sorted(client.orset("set")),
        "count": client.pncounter("count").value,
        "inside": client.map("outer").map("inner").pncounter("n").value,
        "shared": sorted(client.orset("shared")),
        "own": [client.lwwregister(f"own:{number}").value for number in range(1, clients + 1)],
        "map": client.map("map").value,
        "digest": client.digest(),
    }


def check_history(ops: list[Op], finals: dict[str, Final], clients: int) -> list[str]:
    """Return a description of each violation, or [] if there are none."""
    wrong = []
    first = next(iter(finals.values()))
    wrong += _dots(ops)
    wrong += [f"{name} differs" for name, final in finals.items() if final != first]
    for name, final in finals.items():
        problems = [*_marks(ops, final["marks"]), *_elements(ops, "grow", final["grow"]), *_set(ops, final["set"])]
        problems += [*_count(ops, "step", final["count"]), *_count(ops, "inside", final["inside"])]
        problems += _own(ops, final["own"], clients)
        problems += _shared(ops, final["shared"])
        problems += _map(ops, final["map"])
        wrong += [f"{name}: {what}" for what in problems]
    return wrong


def _dots(ops: list[Op]) -> list[str]:
    """Check that no two writes share a dot, across all nodes, disks and incarnations."""
    dots = Counter(op.value for op in ops if op.kind == "mark" and op.outcome == OK)
    return [f"dot {dot} was used {times} times" for dot, times in dots.items() if times > 1]


def _marks(ops: list[Op], found: int) -> list[str]:
    """Check that each mark was counted once."""
    outcomes = Counter(op.outcome for op in ops if op.kind == "mark")
    least, most = outcomes[OK], outcomes[OK] + outcomes[INFO]
    return [] if least <= found <= most else [f"{found} marks, expected {least} to {most}"]


def _elements(ops: list[Op], kind: str, found: list[int]) -> list[str]:
    acked = {op.value for op in ops if op.kind == kind and op.outcome == OK}
    tried = {op.value for op in ops if op.kind == kind and op.outcome != FAIL}
    wrong = []
    if lost := acked - set(found):
        wrong.append(f"lost from {kind}: {sorted(lost)[:5]}")
    if invented := set(found) - tried:
        wrong.append(f"never added to {kind}, or refused: {sorted(invented)[:5]}")
    return wrong


def _set(ops: list[Op], found: list[int]) -> list[str]:
    """Check that each element, added once and removed only after being observed, is present unless it was removed."""
    removed = {op.value for op in ops if op.kind == "discard" and op.outcome == OK}
    perhaps = {op.value for op in ops if op.kind == "discard" and op.outcome == INFO}
    acked = {op.value for op in ops if op.kind == "add" and op.outcome == OK}
    tried = {op.value for op in ops if op.kind == "add" and op.outcome != FAIL}
    wrong = []
    if lost := acked - removed - perhaps - set(found):
        wrong.append(f"lost from the set: {sorted(lost)[:5]}")
    if back := removed & set(found):
        wrong.append(f"removed but present: {sorted(back)[:5]}")
    if invented := set(found) - tried:
        wrong.append(f"never added to the set: {sorted(invented)[:5]}")
    return wrong


def _count(ops: list[Op], kind: str, found: int) -> list[str]:
    steps = [op for op in ops if op.kind == kind]
    sums = {sum(op.value for op in steps if op.outcome == OK)}
    for op in steps:
        if op.outcome == INFO:
            sums |= {known + op.value for known in sums}
    return [] if found in sums else [f"the {kind} counter is {found}, expected {min(sums)} to {max(sums)}"]


def _own(ops: list[Op], found: list[Any], clients: int) -> list[str]:
    """Check that a single-writer register holds the last acknowledged write, or a later one of unknown outcome."""
    wrong = []
    for client in range(1, clients + 1):
        writes = [op for op in ops if op.kind == "own" and op.client == client and op.outcome != FAIL]
        last = max((number for number, op in enumerate(writes) if op.outcome == OK), default=-1)
        may = [op.value for op in writes[max(last, 0) :]] if writes else []
        if found[client - 1] not in (may if last >= 0 else [*may, None]):
            wrong.append(f"own:{client} holds {found[client - 1]}, not one of {may[:5]}")
    return wrong


def _done(ops: list[Op], kind: str, subject: str) -> list[tuple[str, Seen]]:
    """Return (outcome, value) of the requests that may have changed `subject`. A removal may have been a no-op."""
    asked = [(op.outcome, op.value) for op in ops if op.kind == kind and op.outcome != FAIL]
    return [(outcome, seen) for outcome, seen in asked
            if subject in (seen.subject, *seen.subject) and (outcome == INFO or seen.value or seen.dot)]  # fmt: skip


def _certainly_seen(by: Seen, dot: tuple[int, int] | None) -> bool:
    return dot is not None and by.before.get(dot[0], 0) >= dot[1]


def _perhaps_seen(by: Seen, dot: tuple[int, int] | None) -> bool:
    return dot is None or by.after is None or by.after.get(dot[0], 0) >= dot[1]


def _shared(ops: list[Op], found: list[str]) -> list[str]:
    """Check that an element is present exactly when some addition of it was observed by no removal."""
    wrong = []
    for element in (f"e{number}" for number in range(ELEMENTS)):
        done = _done(ops, "share", element)
        adds = [(outcome, seen) for outcome, seen in done if seen.value]
        removals = [(outcome, seen) for outcome, seen in done if not seen.value]
        must = any(
            outcome == OK and not any(_perhaps_seen(removal, seen.dot) for _, removal in removals)
            for outcome, seen in adds
        )
        may = any(
            not any(outcome == OK and _certainly_seen(removal, seen.dot) for outcome, removal in removals)
            for _, seen in adds
        )
        if must and element not in found:
            wrong.append(f"{element} is missing, but its last addition was not removed")
        if element in found and not may:
            wrong.append(f"{element} is present, but all its additions were removed")
    return wrong


def _map(ops: list[Op], found: dict[str, Any]) -> list[str]:
    """Check that each field reflects a write or removal that no other request observed and overwrote."""
    wrong = []
    for field in FIELDS:
        done = _done(ops, "map", field)
        allowed = {
            seen.value for outcome, seen in done
            if outcome == INFO or not any(by == OK and _certainly_seen(other, seen.dot) for by, other in done)
        }  # fmt: skip
        if not any(outcome == OK and seen.value for outcome, seen in done):
            allowed.add(0)
        if found.get(field, 0) not in allowed:
            wrong.append(f"{field} of the map holds {found.get(field)}, not one of {sorted(allowed)[:5]}")
    return wrong
