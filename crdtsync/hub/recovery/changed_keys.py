"""Recognises a row whose key the application has changed in a lost log, and which seems to be deleted and new.

As a deletion and a creation, that would undo the other sites' edits of the row, and delete its children there.  A new
row is taken for a missing one only if it has all of its values but the counters, and no other record has them too.
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from crdtsync.hub.connector import Event
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations.comparison import Mismatch
from crdtsync.hub.operations.reading import record_keys
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.recovery.forgotten_moves import key_fields
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.state import State


def with_former_keys(store: State, side: Side, new: Sequence[Mismatch], missing: Sequence[str]) -> list[Event]:
    """Return the `new` rows that are `missing` records under another key, each as the event of that change."""
    route, fields = side.route, side.route.mapper.fields
    counters = {name for name, policy in route.rules.policies.items() if policy in ("sum", "ledger")}
    left_out = {EXISTS, *key_fields(route), *counters, *fields.personal}

    def fingerprint(values: Mapping[str, Any]) -> str:
        compared = sorted((name, value) for name, value in values.items() if name not in left_out and value is not None)
        return state.digest(compared) if compared else ""

    rows = {}
    for each in new:
        with suppress(Invalid, ValueError):
            if each.event is not None and (values := side.values(each.event)):
                rows[each.key] = each.event, values, fingerprint(fields.comparable(each.key, values, {}))
    links = {
        key: link for keys in chunks(missing) for key, (_, link) in zip(keys, side.states(store, keys), strict=True)
    }
    former = {key: fingerprint(link.known | link.pending) for key, link in links.items()}
    pairs = only_matches({key: row[2] for key, row in rows.items()}, former)
    others = set[str]()
    for keys in chunks(key for key in (record_keys(store, route.flow.entity) if pairs else ()) if key not in former):
        others.update(
            {fingerprint(each.values) for each in load_published(store, route.flow.entity, keys)} & {*former.values()}
        )
    events = []
    for key, old_key in pairs.items():
        (event, values, _), link = rows[key], links[old_key]
        personal = fields.comparable(
            old_key, {name: values[name] for name in fields.personal & values.keys()}, link.known
        )
        if former[old_key] not in others and all(link.has(name, value) for name, value in personal.items()):
            events.append(dataclasses.replace(event, previous=side.key_data(store, old_key), type="update"))
    return events


def only_matches(new: Mapping[str, str], missing: Mapping[str, str]) -> dict[str, str]:
    """Pair the keys of new and of missing rows that alone have their fingerprint.  An empty one matches nothing."""
    new_counts, missing_counts = Counter(new.values()), Counter(missing.values())
    by_mark = {mark: key for key, mark in missing.items() if mark and missing_counts[mark] == 1}
    return {key: by_mark[mark] for key, mark in new.items() if mark in by_mark and new_counts[mark] == 1}
