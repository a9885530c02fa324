"""Puts the entities and flows that a section such as `[shop]` stands for into a file's document.

They then pass the same checks as the file's own.  The file *amends* one of them by having an entity of the same name,
or a flow with the same `system`, `entity` and `resource`: its keys count, and tables are merged key by key.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from crdtsync.hub.config.additions import Document
from crdtsync.hub.config.flow_groups import EVERY_ENTITY, for_each_system
from crdtsync.hub.spec import Keys


def clashes(document: Document, added: Document) -> Iterator[str]:
    """The file's entities that have the name of an added one, but stand for another table of the same system.

    Taken as an amendment, such an entity would lose its flow with "*", and its copies would get the section's records.
    """
    flows = [each for flow in document["flows"] if isinstance(flow, dict) for each in for_each_system(flow)]
    whole = [flow.get("system") for flow in flows if flow.get("entity") == EVERY_ENTITY]
    for flow in added["flows"]:
        own = document["entities"].get(flow["entity"])
        if flow["system"] in whole and isinstance(own, dict) and own.get("resource") not in (None, flow["resource"]):
            yield flow["entity"]


def insert(document: Document, added: Document, lines: dict[Keys, int], line: int) -> Document:
    """Change `document` and its `lines`, and return `added` as amended.  `line` is that of the section.

    The document's `entities` must be a table, and its `flows` a list.
    """
    own = document.get("entities", {})
    entities = {name: _amended(table, own.get(name, {})) for name, table in added["entities"].items()}
    document["entities"] = entities | {name: table for name, table in own.items() if name not in entities}
    for name in entities:
        lines.setdefault(("entities", name), line)

    places = {_identity(table): place for place, table in enumerate(added["flows"])}
    flows: list[tuple[int | None, Any]] = [(None, table) for table in added["flows"]]  # with their index in the file
    for index, written in enumerate(document.get("flows", ())):
        for table in for_each_system(written):
            if (place := places.pop(_identity(table), None)) is None:
                flows.append((index, table))
            else:
                flows[place] = index, _amended(flows[place][1], table)
    document["flows"] = [table for _, table in flows]
    _renumber(lines, [index for index, _ in flows], line)
    return {"entities": entities, "flows": document["flows"][: len(added["flows"])]}


def _identity(flow: Any) -> str:
    return repr([flow.get(key) for key in ("system", "entity", "resource")]) if isinstance(flow, dict) else ""


def _amended(added: Any, own: Any) -> Any:
    if not (isinstance(added, dict) and isinstance(own, dict)):
        return own
    return added | {key: _amended(added.get(key), value) for key, value in own.items()}


def _renumber(lines: dict[Keys, int], indexes: list[int | None], line: int) -> None:
    written: dict[str | int | None, dict[Keys, int]] = {None: {(): line}}
    for keys in [keys for keys in lines if keys[0] == "flows" and len(keys) > 1]:
        written.setdefault(keys[1], {})[keys[2:]] = lines.pop(keys)
    for place, index in enumerate(indexes):
        lines |= {("flows", place, *keys): number for keys, number in written.get(index, {}).items()}
