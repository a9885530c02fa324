"""Preliminary writes for rows that are in each other's way.  The real write follows in the same transaction.

Rows that refer to each other first get NULL in those references.  Rows that exchange a unique value first get NULL or
a spare value there.  The preliminary write adds to the counters and compares the expected values, and the real one
does neither again.
"""

from __future__ import annotations

import dataclasses
import string
from collections.abc import Sequence
from datetime import date
from decimal import Decimal
from random import Random
from typing import Any
from uuid import UUID

from crdtsync.hub.connector import Result
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.stages.outbound import spare_keys
from crdtsync.hub.stages.outbound.ordered.tables import Table, Tables

ATTEMPTS = 2 + spare_keys.ATTEMPTS  # NULL, a value of the same shape, and the kinds of spare key


def without_cyclic_references(item: Item, flow: str, tables: Tables) -> dict[str, Any]:
    """The columns to write first, so that the row refers to no other of its cycle."""
    write = item.write
    columns = [name for reference in tables.cyclic_references(flow) for name in reference.nullable]
    return dict.fromkeys(name for name in columns if write.deleted or write.changed.get(name) is not None)


def unique_keys_of(table: Table, items: Sequence[Item]) -> list[tuple[str, ...]]:
    """The catalogue does not list an index on an expression, or on some rows.  Any text that differs may have one."""
    changed = {name for item in items for name in item.write.changed}
    if declared := [key for key in table.unique_keys if not changed.isdisjoint(key)]:
        return declared
    texts = {name: [each for item in items if type(each := item.write.changed.get(name)) is str] for name in changed}
    return [(name,) for name, found in texts.items() if len(set(found)) == len(found) > 1]


def without_unique_values(
    item: Item, table: Table, keys: Sequence[tuple[str, ...]], attempt: int, random: Random
) -> dict[str, Any]:
    """The columns to write first, so that the row gives up its unique values."""
    changed, found = item.write.changed, dict[str, Any]()
    for key in keys:
        columns = [name for name in key if name in changed and name not in table.referenced]
        columns = [name for name in columns if name not in (item.write.increments or ())]
        if attempt == 0 and (nullable := [name for name in columns if name in table.nullable]):
            found[nullable[-1]] = None
            continue
        for name in reversed(columns):
            if name not in table.referring and (spare := _spare(changed[name], attempt, random)) is not None:
                is_counted = name in table.generated and isinstance(spare, int)
                found[name] = -abs(spare) if is_counted else spare  # a sequence would follow a large one
                break
    return found


def detour(item: Item, columns: dict[str, Any]) -> Item:
    write = item.write
    changed = columns if write.deleted else write.changed | columns
    first = dataclasses.replace(write, data=write.data | columns, changed=changed, deleted=False, erase=False)
    first.only_new &= item.intent is not None  # the gate would take a one-way flow's own row for another's
    return Item(first, item.values)


def sequel(item: Item, first: Result) -> Item:
    """Return the real write, after a detour with this result.  The detour may have created the row."""
    done = {*first.left_alone, *(item.write.increments or ())}
    changed = {name: value for name, value in item.write.changed.items() if name not in done}
    write = dataclasses.replace(item.write, changed=changed, only_new=False, expected=None, increments=None)
    return Item(write, item.values)


def outcome(item: Item, first: Result, last: Result) -> Result:
    """Return the result of a detour and its sequel together.  Its place in the log is that of the detour."""
    if not (last.is_written and (item.write.expected or item.write.increments)):
        return last
    if first.event is None or last.event is None:
        return first
    return dataclasses.replace(first, event=dataclasses.replace(last.event, version=first.event.version))


def _spare(wanted: Any, attempt: int, random: Random) -> Any:
    """A random value that the column may take, or None."""
    if isinstance(wanted, str):
        return "".join(_like(each, random) for each in wanted) if attempt == 1 else _spare_text(wanted, attempt, random)
    if isinstance(wanted, int | float | Decimal) and not isinstance(wanted, bool):
        return int(_spare_text("0", attempt, random))
    if isinstance(wanted, bytes):
        return random.randbytes(len(wanted))
    return _spare_text(str(wanted), attempt, random) if isinstance(wanted, date | UUID) else None


def _spare_text(wanted: str, attempt: int, random: Random) -> str:
    return spare_keys.spare_key(wanted, wanted, max(attempt - 2, 0), random, composite=False)


def _like(character: str, random: Random) -> str:
    kinds = (string.digits, string.ascii_lowercase, string.ascii_uppercase)
    return random.choice(next((kind for kind in kinds if character in kind), character))
