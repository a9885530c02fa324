"""The hub's side of pairing the records that an API had before the hub.  The connector compares, and keeps the pairs.

An API is compared once, with the hub's records, so the first copies of the entity's other systems come before it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.reach import is_far_copy
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import was_ever_read
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State

PAGE = 1000

Records = Iterator[tuple[str, dict[str, Any]]]


def is_api(config: HubConfig, flow: Flow) -> bool:
    """Whether the flow has local ids that its connector translates."""
    return flow.has_local_ids and connector_class(config.systems[flow.system].type).has_own_ids(flow)


def records_of(config: HubConfig, store: State, flow: Flow) -> Records:
    """The key of each record of the flow's entity, with the values in clear text."""
    prefix, cipher = state.merged_prefix(flow.entity), Cipher.of(config)
    for keys in chunks((name.removeprefix(prefix) for name in store.bucket.keys(prefix)), PAGE):
        for key, record in zip(keys, load_published(store, flow.entity, keys), strict=True):
            if record.exists:
                yield key, {name: cipher.unseal(value) if cipher else value for name, value in record.values.items()}


def records_after_first_copies(config: HubConfig, store: State, flow: Flow) -> Records:
    """For `Connector.existing_records`.  Of two APIs, the one that is earlier in the file goes first."""
    flows = config.flows_about(flow.entity)
    place = [each.name for each in flows].index(flow.name)
    for other in [*flows[:place], *(each for each in flows[place:] if not is_api(config, each))]:
        is_copied = (
            other.inbound and other.backfill and other.link != flow.link and not is_far_copy(config, other, store)
        )
        if is_copied and not was_ever_read(store, other.name) and connector_can(config, other.system, "scan"):
            raise Unavailable(
                f"The records of {flow.system} are compared with those of {other.system} once {other.name} has read "
                "them all. If this lasts, see why that flow cannot read."
            )
    return records_of(config, store, flow)


def why_table_is_late(config: HubConfig, store: State, flow: Flow) -> str:
    """For a table with rows that are compared with no other database's.  Empty unless an API has come first."""
    if not (flow.inbound and flow.backfill) or was_ever_read(store, flow.name):
        return ""
    for other in config.flows_about(flow.entity):
        may_share = is_api(config, other) and getattr(other.options, "shares_records", False)
        is_compared = other.match_fields or config.two_way(other)
        prefix = f"{state.merged_prefix(flow.entity)}{other.system}-"
        if may_share and is_compared and next(iter(store.bucket.keys(prefix)), None) is not None:
            return (
                f"{flow.resource} has rows, and the hub has already read {other.system}, so the records that both "
                "have would be doubled. Start with an empty table, or with an empty data directory and `match`. If "
                f"they have none in common, set shares_records = false in {other.name}."
            )
    return ""
