"""Rows that need each other: each has a reference that cannot be NULL, so none can be written first.

They are written together within `CanTransact.deferring`, which checks their references once all are there.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from crdtsync.hub.kit.cycles import cycles_of
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.stages.outbound.ordered.tables import Tables, texts_of

Group = list[tuple[str, Item]]  # each with its flow


def groups_of(items: Mapping[str, Sequence[Item]], tables: Tables) -> list[Group]:
    """The rows that these writes make refer to each other.  `items` are by flow, and no deletions."""
    parents: dict[tuple[str, int], list[tuple[str, int]]] = {}
    for flow, some in items.items():
        parents |= {(flow, place): [] for place in range(len(some))}
        for reference in (each for each in tables[flow].references if each.parent in items):
            others = enumerate(items[reference.parent])
            places = {texts_of(item.write, reference.referenced): place for place, item in others}
            places.pop(None, None)
            for place, write in enumerate(item.write for item in some):
                is_set = any(name in write.changed or name in write.key_data for name in reference.columns)
                if is_set and (parent := places.get(texts_of(write, reference.columns))) is not None:
                    parents[flow, place].append((reference.parent, parent))
    return [[(flow, items[flow][place]) for flow, place in group] for group in cycles_of(parents)]


def write_groups(groups: Sequence[Group], attempt: Callable[[Group], bool]) -> None:
    """`attempt` writes all of its rows or none.  Halving finds the groups that fail, which hold up no others."""
    if groups and not attempt([member for group in groups for member in group]) and len(groups) > 1:
        write_groups(groups[: len(groups) // 2], attempt)
        write_groups(groups[len(groups) // 2 :], attempt)
