"""Says whether a row without a parent has left the site that has entered it, to which it would otherwise belong.

The row may have been in another subset since the site last saw it, and have values from there.  No state shows that
once the parent is gone.  So the row has left if it has lost its parent elsewhere, and has a value that the site lacks.
"""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.stored import read_link, read_record
from crdtsync.hub.rules.subsets.graph import Orphan
from crdtsync.hub.rules.subsets.shape import Shape
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State


def has_left(store: State, config: HubConfig, shape: Shape, orphan: Orphan) -> bool:
    record, in_record = read_record(store.rows.packed(state.merged_prefix(orphan.entity), [orphan.key])[0])
    links = list(_links(store, config, orphan, record, in_record))
    if any(link.known and not (link.may_exist or link.has_missed_row) for link in links):
        return True
    of_others = (name for name in record.values.keys() & record.winners if record.winners[name].system != orphan.site)
    lacked = {name for name in of_others if not any(link.has(name, record.values[name]) for link in links)}
    references = {name for join in shape.joins[orphan.entity] if shape.follows(join) for name in join.fields}
    has_lost_parent = orphan.names_parent or not lacked.isdisjoint(references)
    return has_lost_parent and any(record.values[name] is not None for name in lacked)


def _links(
    store: State, config: HubConfig, orphan: Orphan, record: Merged, in_record: dict[str, Link]
) -> Iterator[Link]:
    for name in {flow.link for flow in config.flows_about(orphan.entity) if flow.system == orphan.site}:
        prefix = state.link_prefix(orphan.entity, name)
        if prefix in record.stand_ins:
            row = record.stand_ins[prefix].link
            yield Link() if row is None else Link.unpack(row)
        elif (row := store.rows.packed(prefix, [orphan.key])[0]) is not None:
            yield read_link(row, record)
        else:
            yield in_record.get(name, Link())
