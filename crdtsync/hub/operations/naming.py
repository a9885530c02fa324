"""What people call an entity and its key, as opposed to what the hub calls them."""

from __future__ import annotations

from crdtsync.hub.config import described
from crdtsync.hub.config.ids import column_of
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.store.state import State
from crdtsync.query.descriptions import NAMES


def tables(store: State, hub: Description) -> dict[str, Row]:
    """By entity, in the order of the hub file.

    `own_name` is the name of the database's table, if a query can use it, or else the entity's.  `key` names the parts
    of a record's key, and is empty if they have no names.  `places` has the decimal places of the columns with any.
    The query of a derived entity reads only records with consent to its `purposes`.
    """
    names = store.rows.get(NAMES, {})
    found = {}
    for name, entity in hub.entities.items():
        description = described.load(store, name)
        columns = description.columns if description else ()
        found[name] = {
            "own_name": _own_name(hub, name, names),
            "derived": bool(entity.sql),
            "saga_of": entity.saga_of,
            "purposes": entity.restriction.purposes if entity.restriction else [],
            "key": [] if description and description.copies else _key(hub, name),
            "personal": [each for each, field in entity.fields.items() if field.pii],
            "places": {column.name: column.scale for column in columns if column.scale},
        }
    return found


def _own_name(hub: Description, entity: str, names: dict[str, str]) -> str:
    for flow in hub.readers(entity):
        if names.get(flow.resource) == entity:
            schema = described.DEFAULT_SCHEMAS.get(hub.systems[flow.system]["type"], "")
            return flow.resource.removeprefix(f"{schema}.")
    return entity


def _key(hub: Description, entity: str) -> list[str]:
    spec = hub.entities[entity]
    flows = [] if spec.sql else hub.readers(entity)
    key = flows[0].as_first_named().key if flows else spec.key
    parts = [column_of(path) for path in ([key] if isinstance(key, str) else key)]
    return parts if all(parts) else []
