"""Follows the partitions that a model has detached, dropped, renamed, split or merged.

The rows that have left the model's table leave the copy as the hub's own deletions.  Only then does their partition
go, so the copy never seems to have lost rows.  A detached partition follows afterwards, as a new table.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from typing import Protocol, runtime_checkable

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import ObjectId, SchemaObject, SchemaRefused
from crdtsync.hub.schema.tables.copier import Copier, summary
from crdtsync.hub.schema.tables.look import Look

log = logging.getLogger("crdtsync.hub")


@runtime_checkable
class HasPartitions(Protocol):
    """A catalogue has this if each partition is an object of its own."""

    def replace_partitions(self, old: Sequence[SchemaObject], new: Sequence[SchemaObject]) -> None:
        """Move the rows of some partitions of one table into new ones, and drop the old ones.

        It changes nothing, and raises SchemaRefused, if any row would be left over.
        """


def follow(look: Look, copier: Copier, tables: Collection[str], made: Collection[ObjectId]) -> None:
    """Call it once the copier has `made` what it can.  A partition that is still missing overlaps an old one."""
    if not isinstance(catalogue := look.catalogue, HasPartitions):
        return
    model, present, copied = copier.listings()
    gone = (present[id] for id in copied.digests if id in present and id not in model and id.table in tables)
    lacking = _by_parent(each for id, each in model.items() if id not in present and id not in made)
    for parent, old in _by_parent(gone).items():
        if old[0].needs[0] not in model:  # they go with their parent
            continue
        look.is_unfinished = True
        old = [each for each in old if not _replace(look, catalogue, [each], [])]
        for new in lacking.get(parent, ()):
            if same := [each for each in old if each.definition == new.definition]:
                _replace(look, catalogue, same, [new])
                break
        else:
            if old and parent in lacking:
                _replace(look, catalogue, old, lacking[parent])


def _by_parent(objects: Iterable[SchemaObject]) -> dict[str, list[SchemaObject]]:
    return grouped((each for each in objects if each.id.kind == "partition"), lambda each: each.needs[0].name)


def _replace(look: Look, catalogue: HasPartitions, old: list[SchemaObject], new: list[SchemaObject]) -> bool:
    """Return whether it has worked.  The copier warns of the partitions that stay."""
    with suppress(SchemaRefused):
        catalogue.replace_partitions(old, new)
        log.info("%s: gave up as its model has: %s", look.copies.system, summary([each.id for each in old]))
        look.note_schema_change()
        return True
    return False
