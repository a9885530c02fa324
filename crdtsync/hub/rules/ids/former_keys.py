"""Finds the rows that the hub still knows under a key which holds the former key of their parent."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from crdtsync.hub.config.routes import link_name
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.spelling import joined_key, split_key
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

FormerKeys = Mapping[int, Collection[str]]  # by the position of a reference within the flow's key


def has_rows_under(store: State, flow: Flow, former: FormerKeys) -> bool:
    """Return whether the flow's system seems to have any such row.

    A settled record has no row for its link, and a branch's new record may have only that, so both kinds are listed.
    """
    link_prefix = state.link_prefix(flow.entity, link_name(flow))
    for prefix in link_prefix, state.merged_prefix(flow.entity):
        for keys in chunks(_keys_with(store, prefix, len(flow.key_paths), former)):
            work = Work(store)
            if any(work.link(record, link_prefix).exists for record in work.records(flow.entity, keys)):
                return True
    return False


def _keys_with(store: State, prefix: str, width: int, former: FormerKeys) -> Iterator[str]:
    """Yield the keys that have a former key as a part.  Unless that can only be the first part, all are listed."""
    beginnings = [joined_key([key, ""]) if width > 1 else key for key in former[0]] if former.keys() == {0} else [""]
    for row in (row for beginning in beginnings for row in store.bucket.keys(prefix + beginning)):
        parts = split_key(key := row.removeprefix(prefix), width)
        if any(part in former.get(position, ()) for position, part in enumerate(parts)):
            yield key
