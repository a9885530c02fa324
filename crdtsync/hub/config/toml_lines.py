"""Finds the line of each key in a valid TOML document, which `tomllib` does not report."""

from __future__ import annotations

import re

from crdtsync.hub.spec import Keys

KEYS_MAX = 16  # of a path that gets a line.  A longer one has that of its beginning
PART = r"""(?:[\w-]+|"[^"]*"|'[^']*')"""
DOTTED = rf"{PART}(?:\s*\.\s*{PART})*"
HEADER = re.compile(rf"\s*(\[\[?)\s*({DOTTED})\s*\]\]?\s*(?:#.*)?")
ASSIGNMENT = re.compile(rf"\s*({DOTTED})\s*=")
TOKEN = re.compile(rf"""[\[\]{{}}]|#.*|"(?:[^"\\\n]|\\.)*"|'[^'\n]*'|(?P<key>{DOTTED})""")
MULTI_LINE = re.compile(r"[^=\n]*=\s*(\"{3}|'{3})(\r?\n)?(.*?)\1", re.DOTALL)


def key_lines(text: str) -> dict[Keys, int]:
    """{path of a key: line number}.  An array of tables adds an index to the path; inline tables are not entered."""
    lines: dict[Keys, int] = {}
    counts: dict[Keys, int] = {}
    table: Keys = ()
    array: Keys = ()  # an array that is written with one inline table on each line
    for number, line in enumerate(text.split("\n"), 1):
        if header := HEADER.fullmatch(line.rstrip()):
            *parents, last = _parts(header[2])
            table = ()
            for part in parents:
                table = (*table, part)
                table = (*table, counts[table]) if table in counts else table
            table = (*table, last)
            if header[1] == "[[":
                counts[table] = counts.get(table, -1) + 1
                table = (*table, counts[table])
            keys = table
        elif assignment := ASSIGNMENT.match(line):
            keys = (*table, *_parts(assignment[1]))
            array = keys if line[assignment.end() :].split("#")[0].strip() == "[" else ()
        elif array and line.lstrip().startswith("{"):
            counts[array] = counts.get(array, -1) + 1
            keys = (*array, counts[array])
        else:
            continue
        for length in range(1, min(len(keys), KEYS_MAX) + 1):
            lines.setdefault(keys[:length], number)
    return lines


def string_lines(text: str, keys: Keys, lines: dict[Keys, int]) -> dict[Keys, int]:
    """The same for the lines of a key's multi-line string.  Their paths end with their number in it, from 1."""
    first = lines.get(keys, 0)
    rest = "\n".join(text.split("\n")[first - 1 :])
    if not first or (found := MULTI_LINE.match(rest)) is None:
        return {}
    first += bool(found[2])  # TOML drops a line break right after the quotes
    return {(*keys, number + 1): first + number for number in range(found[3].count("\n") + 1)}


def deepest_line(text: str) -> int:
    """The line at which brackets and dotted keys nest most, for a document that is too deep to be parsed."""
    brackets, deepest, at = 0, 0, 0
    for token in TOKEN.finditer(text):
        brackets += (token[0] in ("[", "{")) - (token[0] in ("]", "}"))
        depth = brackets + len(_parts(token["key"] or ""))
        if depth > deepest:
            deepest, at = depth, token.start()
    return text.count("\n", 0, at) + 1


def _parts(dotted: str) -> list[str]:
    return [part.strip("\"'") for part in re.findall(PART, dotted)]
