"""Recognises a row whose key the application has changed in a lost log, and which seems to be deleted and new.

As a deletion and a creation, that would undo the other sites' edits of the row, and delete its children there.  A new
row is taken for a missing one only if it alone has all of its values but the counters.  These have to include a unique
text or the `match` fields, since a new order can equal a deleted one in its state and its total.  If equal
values prove nothing, `questions.py` asks before the missing row is deleted.
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from crdtsync.hub.config.ids import match_fields
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations.comparison import Mismatch
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.recovery.proofs import key_fields, naming_fields
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State


class KeyChanges(NamedTuple):
    events: list[Event]  # of the changes that are proven
    possible: dict[str, str]  # by a missing record's key, that of a new row which only looks like it


class _NewRow(NamedTuple):
    key: str
    event: Event
    clear: dict[str, Any]  # its values, with the personal ones readable
    mark: str  # the fingerprint of its other values
    is_named: bool  # it has more than its key to be known by


def find_key_changes(store: State, side: Side, new: Sequence[Mismatch], missing: Sequence[str]) -> KeyChanges:
    """Find the `new` rows that are, or may be, `missing` records under another key."""
    route, fields = side.route, side.route.mapper.fields
    counters = {name for name, policy in route.rules.policies.items() if policy in ("sum", "ledger")}
    left_out = {EXISTS, *key_fields(route), *counters, *fields.personal}  # personal values are encrypted for their key

    def fingerprint(values: Mapping[str, Any]) -> str:
        return state.digest(sorted(item for item in values.items() if item[0] not in left_out and item[1] is not None))

    rows = [row for row in _new_rows(store, side, new, fingerprint) if row.is_named or row.mark != fingerprint({})]
    marks, named_counts = {row.mark for row in rows}, Counter(row.mark for row in rows if row.is_named)
    missing_counts, former = Counter[str](), dict[str, tuple[str, Link]]()
    for keys in chunks(missing if rows else ()):
        for key, (_, link) in zip(keys, side.states(store, keys), strict=True):
            if (mark := fingerprint(link.known | link.pending)) in marks:
                missing_counts[mark] += 1
                former[mark] = key, link
    found = KeyChanges([], {})
    for row in (row for row in rows if row.mark in former):
        old_key, link = former[row.mark]
        clear = {name: row.clear[name] for name in fields.personal & {*row.clear}}
        if not all(link.has(name, value) for name, value in fields.comparable(old_key, clear, link.known).items()):
            continue
        if row.is_named and named_counts[row.mark] == missing_counts[row.mark] == 1:
            found.events.append(dataclasses.replace(row.event, previous=side.key_data(store, old_key), type="update"))
        else:
            found.possible[old_key] = row.key
    return found


def _new_rows(
    store: State, side: Side, new: Sequence[Mismatch], fingerprint: Callable[[Mapping[str, Any]], str]
) -> list[_NewRow]:
    fields, rows = side.route.mapper.fields, []
    names, match = naming_fields(store, side.route), {*match_fields(fields.entity)} - key_fields(side.route)
    for each in new:
        with suppress(Invalid, ValueError):
            if each.event is not None and (clear := side.values(each.event)):
                has_match = bool(match) and all(clear.get(name) is not None for name in match)
                is_named = has_match or any(clear.get(name) and isinstance(clear[name], str) for name in names)
                mark = fingerprint(fields.comparable(each.key, clear, {}))
                rows.append(_NewRow(each.key, each.event, clear, mark, is_named))
    return rows
