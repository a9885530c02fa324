"""Gives the keys of writes a database's ids, so that their rows can be read or locked."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence

from crdtsync.hub.config.ids import IdColumns
from crdtsync.hub.connector import Write
from crdtsync.hub.rules.ids.loose import LooseReferences
from crdtsync.hub.rules.ids.pairs import Pairs
from crdtsync.hub.spec import Flow


def entities_of(table: IdColumns, flow: Flow) -> dict[str, str]:
    """Return, by column, the entity whose ids it holds."""
    return table.references | ({table.id: flow.entity} if table.id else {})


def locate(
    table: IdColumns,
    flow: Flow,
    writes: Sequence[Write],
    loose: LooseReferences,
    pairs_of: Callable[[str], Pairs | None],
) -> dict[int, Write]:
    """Return, by place, the writes whose keys have ids, with those in `key_data`."""
    typed = loose.located(table, [write.key_data for write in writes])
    keys = {place: dict(key) for place, key in enumerate(typed) if key is not None}
    for column, entity in entities_of(table, flow).items():
        if not any(column in key for key in keys.values()):
            continue
        if (pairs := pairs_of(entity)) is not None:
            ids = pairs.ids({str(key[column]) for key in keys.values() if key[column] is not None})[0]
            known = ((place, key, ids.get(str(key[column]))) for place, key in keys.items())
            nulls = {place: key for place, key in keys.items() if key[column] is None}
            keys = nulls | {place: key | {column: str(id)} for place, key, id in known if id is not None}
    return {place: dataclasses.replace(writes[place], key_data=key) for place, key in keys.items()}
