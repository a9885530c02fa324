"""NDJSON: one JSON object on each line."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from crdtsync.files.table import (
    EVERYTHING,
    FENCE,
    Layout,
    Mark,
    PartialRow,
    Reading,
    Row,
    Table,
    UnreadableFile,
    check_blank_run,
    folded,
    too_large,
)
from crdtsync.files.text import BREAKS, Text, mark_of, printable

DEPTH_MAX = 64


class NdjsonTable(Table):
    """An NDJSON file.  Blank lines are skipped."""

    format, unit, resumable = "ndjson", "line", True

    def __init__(self, text: Text, layout: Layout) -> None:
        if re.match(r'\[|\{[ \t]*[\r\n]+\s*"', text.start):
            raise UnreadableFile(
                "The file is a JSON array or indented JSON. Write one object on each line: jq -c '.[]' converts an "
                "array, and jq -c . indented objects."
            )
        self._text, self._layout, self.total, self.plain = text, layout, text.line_count, text.plain

    def rows(self, reading: Reading = EVERYTHING) -> Iterator[Row]:
        limit, blank_from = self._layout.line_max, 0
        for line in self._text.lines(limit, reading.after):
            if len(line.raw) > limit:
                yield Row(line.number, {"text": printable(line.raw[:2000].decode(errors="replace"))}, too_large(limit))
                continue
            text = line.text.removeprefix("\ufeff")  # joined files have several
            if not text or text.isspace() or text.startswith(FENCE):
                reading.on_skip("a code fence" if text.startswith(FENCE) else "blank", line.number)
                blank_from = blank_from or line.number
                check_blank_run(blank_from, line.number)
                continue
            blank_from = 0
            try:
                error = self._text.problem(text)
                data = {} if error else self._parse(text)
            except ValueError as reason:
                error = f"The line is not a usable JSON object: {reason}."
            if error and reading.on_partial is not None and not line.raw.endswith(BREAKS):
                reading.on_partial(PartialRow(line.number, line.number, False))  # a complete object needs no break
            else:
                data = {"text": printable(text)} if error else data
                yield Row(line.number, data, error, len(line.raw), mark_of([line]))

    def _parse(self, line: str) -> dict[str, Any]:
        if line[0] != "{" and line[:1000].lstrip()[:1] not in "{":
            array = ". To convert a JSON array to such lines, use jq -c '.[]'" if line.startswith("[") else ""
            raise ValueError(
                "JSON has no comments" if line.startswith(("//", "#")) else f"it must start with {{{array}"
            )
        try:
            data = self._layout.loads(line)
            checked = self._layout.verbatim or line.count("{") + line.count("[") <= DEPTH_MAX
            deep = not checked and _deeper(data, DEPTH_MAX)
        except RecursionError:
            deep = True
        if deep:
            raise ValueError(f"it is nested more than {DEPTH_MAX} levels deep")
        if not isinstance(data, dict):
            raise ValueError("it must start with {")
        for wanted in self._layout.required:
            if wanted not in data and (similar := [name for name in data if folded(name) == folded(wanted)]):
                data[wanted] = data.pop(similar[0])
        return data

    def check_encoding(self, after: Mark | None) -> None:
        self._text.survey(after)


def _deeper(value: Any, levels: int) -> bool:
    if not isinstance(value, dict | list):
        return False
    items = value.values() if isinstance(value, dict) else value
    return levels == 0 or any(_deeper(item, levels - 1) for item in items)
