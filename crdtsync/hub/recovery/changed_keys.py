"""Recognises a row whose key the application has changed in a lost log, and which seems to be deleted and new.

As a deletion and a creation, that would undo the other sites' edits of the row, and delete its children there.  A new
row is taken for a missing one only if it alone has all of its values but the counters.  These have to include a unique
text or the `match` fields, since a new order can equal a deleted one in its state and its total.
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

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


def with_former_keys(store: State, side: Side, new: Sequence[Mismatch], missing: Sequence[str]) -> list[Event]:
    """Return the `new` rows that are `missing` records under another key, each as the event of that change."""
    route, fields = side.route, side.route.mapper.fields
    counters = {name for name, policy in route.rules.policies.items() if policy in ("sum", "ledger")}
    left_out = {EXISTS, *key_fields(route), *counters, *fields.personal}  # personal values are encrypted for their key

    def fingerprint(values: Mapping[str, Any]) -> str:
        return state.digest(sorted(item for item in values.items() if item[0] not in left_out and item[1] is not None))

    rows = [(fingerprint(values), event, clear) for event, clear, values in _named_rows(store, side, new)]
    new_counts, missing_counts, former = Counter(row[0] for row in rows), Counter[str](), dict[str, tuple[str, Link]]()
    for keys in chunks(missing if rows else ()):
        for key, (_, link) in zip(keys, side.states(store, keys), strict=True):
            if new_counts[mark := fingerprint(link.known | link.pending)] == 1:
                missing_counts[mark] += 1
                former[mark] = key, link
    events = []
    for mark, event, clear in (row for row in rows if missing_counts[row[0]] == 1):
        old_key, link = former[mark]
        personal = fields.comparable(old_key, {name: clear[name] for name in fields.personal & {*clear}}, link.known)
        if all(link.has(name, value) for name, value in personal.items()):
            events.append(dataclasses.replace(event, previous=side.key_data(store, old_key), type="update"))
    return events


def _named_rows(
    store: State, side: Side, new: Sequence[Mismatch]
) -> list[tuple[Event, dict[str, Any], dict[str, Any]]]:
    """Return the rows that have more than their key to be known by, each with its clear and its stored values."""
    fields, rows = side.route.mapper.fields, []
    names, match = naming_fields(store, side.route), {*match_fields(fields.entity)} - key_fields(side.route)
    for each in new:
        with suppress(Invalid, ValueError):
            if each.event is not None and (clear := side.values(each.event)):
                has_match = bool(match) and all(clear.get(name) is not None for name in match)
                if has_match or any(clear.get(name) and isinstance(clear[name], str) for name in names):
                    rows.append((each.event, clear, fields.comparable(each.key, clear, {})))
    return rows
