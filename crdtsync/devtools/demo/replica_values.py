"""Reads a replica's results, in the same sections that `expected` computes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from crdtsync.node import Node

Sections = dict[str, dict[str, Any]]


def read_sections(node: Node) -> Sections:
    """Return {section: {name: number, text or sorted list}} for all entries in the replica, even unexpected ones."""
    sections: Sections = {
        "flights per carrier": {name: node.gcounter(key).value for key, name in keys_under(node, "flights:carrier:")},
        "flights per destination": {
            name: node.gcounter(key).value for key, name in keys_under(node, "flights:destination:")
        },
        "delay minutes per carrier": {
            name: node.pncounter(key).value for key, name in keys_under(node, "delay:carrier:")
        },
        "aircraft per carrier": {name: sorted(node.orset(key)) for key, name in keys_under(node, "aircraft:carrier:")},
        "delayed over an hour on the last day": {
            name: sorted(node.orset(key)) for key, name in keys_under(node, "late:")
        },
        "cancelled per month": {name: sorted(node.gset(key)) for key, name in keys_under(node, "cancelled:")},
        "last departure per aircraft and airport": {},
        "last departure per aircraft": {},
    }
    for key, name in keys_under(node, "last:"):
        section = "last departure per aircraft and airport" if ":" in name else "last departure per aircraft"
        sections[section][name.replace(":", " ")] = node.lwwregister(key).value
    for title in ("carrier", "destination"):
        sections.update(months(node, title))
    return sections


def keys_under(node: Node, prefix: str) -> Iterator[tuple[str, str]]:
    """Yield (key, key without the prefix) for every key that starts with `prefix`."""
    for key in node.keys(prefix):
        yield key, key.removeprefix(prefix)


def months(node: Node, title: str) -> Sections:
    """Read the monthly maps of the carriers or destinations, with one section per field."""
    sections: Sections = {
        f"{title}, month: {field}": {} for field in ("flights", "aircraft", "minutes in the air", "last departure")
    }
    for key, name in keys_under(node, f"{title}:"):
        for month, fields in node.map(key).value.items():
            for field, value in fields.items():
                shown = sorted(value) if isinstance(value, set | frozenset) else value
                sections.setdefault(f"{title}, month: {field}", {})[f"{name} {month}"] = shown
    return sections
