"""A deterministic workload of writes of every type, which can be applied to a node and to a plain Python model.

Write number i depends only on i, so the number of acknowledged writes determines the expected state.
"""

from __future__ import annotations

from typing import Any

from crdtsync import Node

MIX = 0x9E3779B97F4A7C15
MASK = 2**64 - 1
RUN_LENGTH = 64  # length of a run of increments of one counter, which exercises the kernels' fast path
COUNTERS = ("gcounter", "pncounter")
KINDS = ("gcounter", "pncounter", "orset", "gset", "lwwregister", "mvregister", "flag", "map")


def mixed(number: int) -> int:
    """Hash a number to 64 bits (splitmix64)."""
    number = (number + 1) * MIX & MASK
    number = (number ^ number >> 30) * 0xBF58476D1CE4E5B9 & MASK
    number = (number ^ number >> 27) * 0x94D049BB133111EB & MASK
    return number ^ number >> 31


def steps(number: int) -> list[tuple[str, str, int, int]]:
    """Return the (kind, key, action, argument) steps of write `number`. Several steps form a batch."""
    bits, run = mixed(number), mixed(number // RUN_LENGTH + 2**32)
    if run % 4 == 0:
        kind = COUNTERS[run // 4 % 2]
        return [(kind, f"{kind}:{run // 8 % 23}", 1, bits % 50)]
    count = 1 if bits % 2 else 2 + bits % 47
    return [one_step(mixed(bits + position)) for position in range(count)]


def one_step(bits: int) -> tuple[str, str, int, int]:
    kind = KINDS[bits % len(KINDS)]
    return kind, f"{kind}:{bits // 64 % 23}", bits // 4096 % 16, bits // 65536 % 50


def apply_write(node: Node, number: int) -> int:
    """Apply write `number` to a node and return its number of steps."""
    parts = steps(number)
    if len(parts) == 1 and parts[0][0] != "map":  # a map step makes several writes
        apply_step(node, *parts[0])
    else:
        with node.batch():
            for part in parts:
                apply_step(node, *part)
    return len(parts)


def apply_step(node: Any, kind: str, key: str, action: int, argument: int) -> None:
    handle = getattr(node, kind)(key)
    if kind == "gcounter":
        handle.increment(1 + argument)
    elif kind == "pncounter":
        if action == 0:
            handle.reset()
        else:
            handle.increment(argument - 25)
    elif kind == "orset":
        if action == 0:
            handle.clear()
        elif action < 6:
            handle.discard(argument)
        else:
            handle.add(argument)
    elif kind == "gset":
        handle.add(argument)
    elif kind in ("lwwregister", "mvregister"):
        if action == 0:
            handle.clear()
        else:
            handle.set([argument, "x" * argument])
    elif kind == "flag":
        if action % 2:
            handle.enable()
        else:
            handle.disable()
    elif action == 0:
        handle.remove("inner")
    else:
        handle.pncounter("count").increment(argument)
        handle.map("inner").orset("seen").add(argument)
        handle.lwwregister("last").set(argument)


class Model:
    """The expected state after a prefix of the workload, as plain Python values."""

    def __init__(self) -> None:
        self.applied = 0
        self.values: dict[str, Any] = {}

    def advance_to(self, number: int) -> None:
        while self.applied < number:
            for part in steps(self.applied):
                self.apply_step(*part)
            self.applied += 1

    def apply_step(self, kind: str, key: str, action: int, argument: int) -> None:
        values = self.values
        if kind == "gcounter":
            values[key] = values.get(key, 0) + 1 + argument
        elif kind == "pncounter":
            values[key] = 0 if action == 0 else values.get(key, 0) + argument - 25
        elif kind == "orset":
            if action == 0:
                values[key] = set()
            elif action < 6:
                values.setdefault(key, set()).discard(argument)
            else:
                values.setdefault(key, set()).add(argument)
        elif kind == "gset":
            values.setdefault(key, set()).add(argument)
        elif kind in ("lwwregister", "mvregister"):
            values[key] = None if action == 0 else [argument, "x" * argument]
        elif kind == "flag":
            values[key] = bool(action % 2)
        else:
            fields = values.setdefault(key, {"count": 0, "seen": set(), "last": None})
            if action == 0:
                fields["seen"] = set()
            else:
                fields["count"] += argument
                fields["seen"].add(argument)
                fields["last"] = argument

    def differences(self, node: Any) -> list[str]:
        """Describe each key whose value on the node differs from the model."""
        wrong = []
        for kind in KINDS:
            for name in range(23):
                key = f"{kind}:{name}"
                seen, wanted = self.seen(node, kind, key), self.wanted(kind, key)
                if seen != wanted:
                    wrong.append(f"{key}: {seen!r}, not {wanted!r}")
        return wrong

    def wanted(self, kind: str, key: str) -> Any:
        empty = {
            "gcounter": 0, "pncounter": 0, "orset": set(), "gset": set(), "lwwregister": None, "mvregister": None,
            "flag": False, "map": {"count": 0, "seen": set(), "last": None},
        }  # fmt: skip
        return self.values.get(key, empty[kind])

    @staticmethod
    def seen(node: Any, kind: str, key: str) -> Any:
        handle = getattr(node, kind)(key)
        if kind == "mvregister":
            values = list(handle.values)
            assert len(values) <= 1, values
            return values[0] if values else None
        if kind == "map":
            return {
                "count": handle.pncounter("count").value,
                "seen": handle.map("inner").orset("seen").value,
                "last": handle.lwwregister("last").value,
            }
        return handle.value
