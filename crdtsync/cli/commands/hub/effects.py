"""Shows what the hub would do to a system's rows, in the same table for a plan and for a conflict."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.cli.commands.hub.common import BLANK, Row, lines_of

COLUMNS = ("system", "table", "action", "rows")


def effect_lines(effects: Sequence[Row], further_columns: Sequence[str] = ()) -> Iterator[str]:
    """`effects` are the gate's `Effect`s as dicts.  Each example of a change gets a line of its own."""
    columns, rows = (*COLUMNS, *further_columns, "examples"), []
    for effect in effects:
        examples = effect["examples"] if effect["action"] == "change" else [", ".join(effect["examples"])]
        first, *others = examples or [""]
        action = "cascade" if effect["is_cascade"] else effect["action"]
        rows.append(effect | {"action": action, "rows": f"{effect['rows']:,}", "examples": first})
        rows += [dict.fromkeys(columns, BLANK) | {"examples": example} for example in others]
    yield from lines_of(rows, columns)
    if any(effect["is_cascade"] for effect in effects):
        yield "cascade: foreign keys would delete or change these rows, along with the deleted rows that they refer to."
