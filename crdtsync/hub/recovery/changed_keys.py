"""Finds the rows whose key the application may have changed in a lost log, and which seem to be deleted and new.

As a deletion and a creation, that would undo the other sites' edits of the row, and delete its children there.  But a
new order can equal a deleted one in all its values, so only a person's answer makes the two one record.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.operations.comparison import Mismatch
from crdtsync.hub.operations.sides import Side
from crdtsync.hub.recovery.proofs import key_fields
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.state import State


class _NewRow(NamedTuple):
    key: str
    personal: dict[str, Any]  # in clear text, since they are encrypted for their key


def find_similar_rows(store: State, side: Side, new: Sequence[Mismatch], missing: list[str]) -> dict[str, list[str]]:
    """Return, by the key of a missing record, those of the new rows that have all its values but the counters."""
    route, fields = side.route, side.route.mapper.fields
    counters = {name for name, policy in route.rules.policies.items() if policy in ("sum", "ledger")}
    left_out = {EXISTS, *key_fields(route), *counters, *fields.personal}

    def fingerprint(values: Mapping[str, Any]) -> str:
        return state.digest(sorted(item for item in values.items() if item[0] not in left_out and item[1] is not None))

    rows, found = defaultdict[str, list[_NewRow]](list), dict[str, list[str]]()
    for key, clear in _values_of(side, new):
        personal = {name: clear[name] for name in fields.personal & clear.keys()}
        if (mark := fingerprint(fields.comparable(key, clear, {}))) != fingerprint({}) or any(personal.values()):
            rows[mark].append(_NewRow(key, personal))
    for keys in chunks(missing if rows else ()):
        for key, (_, link) in zip(keys, side.states(store, keys), strict=True):
            for row in rows.get(fingerprint(link.known | link.pending), ()):
                if all(link.has(*value) for value in fields.comparable(key, row.personal, link.known).items()):
                    found.setdefault(key, []).append(row.key)
                if len(found.get(key, ())) > 1:
                    break
    return found


def _values_of(side: Side, rows: Sequence[Mismatch]) -> Iterator[tuple[str, dict[str, Any]]]:
    for row in rows:
        with suppress(Invalid, ValueError):
            if row.event is not None and (values := side.values(row.event)):
                yield row.key, values
