"""Chooses the tables of the source.  Those outside its default schema are taken only if `--tables` matches them."""

from __future__ import annotations

import difflib
import re
import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from crdtsync.hub.config.flow_groups import DEFAULT_SCHEMA, matches
from crdtsync.hub.kit.catalogue import Catalogue, TableDefinition
from crdtsync.hub.operations.errors import Rejected


@dataclass
class Selection:
    tables: list[TableDefinition]
    patterns: list[str]  # later tables follow if they match one
    notes: list[str]
    named: set[str]  # the tables that were given in full


def select(catalogue: Catalogue, wanted: Sequence[str]) -> Selection:
    """`wanted` has names, lists of names with commas, and patterns.  Without any, the default schema.

    Raises Rejected.
    """
    tables = {table.name: table for table in catalogue.tables()}
    names = [name for text in wanted for name in ([text] if text in tables else map(str.strip, text.split(",")))]
    names = list(filter(None, names)) or [DEFAULT_SCHEMA]
    chosen: dict[str, TableDefinition] = {}
    patterns, named = [], set()
    for name in names:
        if exact := name != DEFAULT_SCHEMA and (tables.get(name) or catalogue.table(name)):
            chosen[exact.name] = exact
            named.add(exact.name)
            continue
        found = {table.name: table for table in tables.values() if matches(table, name)}
        if not found and name != DEFAULT_SCHEMA:
            raise Rejected(f"The source has no table {name!r}. {_advice(name, list(tables))}")
        chosen |= found
        patterns.append(name)
    notes = []
    if schemas := dict.fromkeys(table.schema for table in chosen.values() if table.schema):
        notes.append(f"--tables takes tables of these schemas: {', '.join(schemas)}.")
    if DEFAULT_SCHEMA in patterns:
        notes += _about_other_schemas([table for table in tables.values() if table.name not in chosen], names)
    return Selection(list(chosen.values()), patterns, notes, named)


def _advice(name: str, tables: list[str]) -> str:
    by_case = {known.casefold(): known for known in tables}
    close = [by_case[each] for each in difflib.get_close_matches(name.casefold(), by_case, n=1)]
    return f"Did you mean {close[0]!r}?" if close else f"It has: {', '.join(tables[:50]) or 'none'}."


def _about_other_schemas(tables: list[TableDefinition], names: list[str]) -> Iterator[str]:
    """Views are no tables: they come with the schema."""
    if counts := Counter(table.schema for table in tables if "view" not in table.unsupported):
        listed = ", ".join(f"{schema} (tables: {count})" for schema, count in counts.items())
        first = re.sub(r"[*?\[]", r"[\g<0>]", next(iter(counts))).replace(",", "?")
        option = shlex.quote(",".join([*names, f"{first}.*"]))
        yield f"Left out the other schemas: {listed}. To add one, run this again with: --tables {option}"
