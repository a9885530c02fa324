"""What the hub would do to a system's rows, as a plan and a question show it to a person."""

from __future__ import annotations

from typing import Any, Literal

from msgspec import Struct

EXAMPLES_MAX = 5
VALUE_LENGTH_MAX = 40

Action = Literal["create", "change", "delete"]


class Effect(Struct):
    """One kind of write to one table.  It is stored and shown as a dict."""

    system: str
    table: str  # the flow's resource or entity, or a table that a cascade reaches
    action: Action
    rows: int = 0
    examples: list[str] = []  # each begins with a key.  They hold no personal data but that
    is_cascade: bool = False  # the system's foreign keys would delete or change these rows

    def add(self, example: str, rows: int = 1) -> None:
        self.rows += rows
        if example and len(self.examples) < EXAMPLES_MAX:
            self.examples.append(example)


def change_example(key: str, field: str, old: Any, new: Any, *, is_personal: bool) -> str:
    """Such as: 7: city 'Rome' becomes 'Oslo'"""
    return f"{key}: {field} changes" if is_personal else f"{key}: {field} {_short(old)} becomes {_short(new)}"


def _short(value: Any) -> str:
    text = "null" if value is None else repr(value) if isinstance(value, str) else str(value)
    return text if len(text) <= VALUE_LENGTH_MAX else text[: VALUE_LENGTH_MAX - 3] + "..."
