"""`key = "*"`, for a table without a key.  See `connectors/sql/multisets.py`."""

from __future__ import annotations

import json
from collections.abc import Iterator

from crdtsync.hub.config.ids import has_local_ids, holds_rows, is_local
from crdtsync.hub.spec import COPIES, NO_KEY, ROW, Flow, HubConfig


def spell_out(config: HubConfig, flow: Flow) -> None:
    """Give the flow the key that "*" stands for.  Local ids are no part of `ROW`, since they have to be translated."""
    if flow.key != NO_KEY:
        return
    loose = config.entities[flow.entity].loose_keys.items() if has_local_ids(config) else ()
    typed = {each for name, key in loose if key.type_column for each in (name, key.type_column)}
    references = sorted(typed | {name for name, parent in flow.foreign_keys.items() if is_local(config, parent)})
    paths = (flow.map.get(name, "") if flow.map else json.dumps(name, ensure_ascii=False) for name in references)
    flow.key = [*filter(None, paths), ROW]
    if flow.map:
        flow.map = {**flow.map, COPIES: COPIES}
    else:
        flow.all_columns = True


def mistakes(config: HubConfig, flow: Flow) -> Iterator[tuple[str, str]]:
    """(key in the hub file, message)."""
    if not flow.is_keyless:
        return
    entity = config.entities[flow.entity]
    if entity.is_partitioned or entity.ids == "local":
        yield "key", f'key = "*" allows neither `partitions` nor local ids. Remove them from [entities.{entity.name}].'
    if holds_rows(config, flow) and (flow.transform or flow.transform_out or flow.read_only):
        yield "key", 'With key = "*", a row is known by its values. Remove `transform` and `read_only` from the flow.'
    for other in config.flows_of(flow.system):
        if other.resource == flow.resource and (not other.is_keyless or other.map != flow.map):
            yield "key", f'{flow.resource} is read with key = "*". Give {other.name} the same `key` and `map`.'
