"""What nodes have written concurrently for one record, as the copies of their rows have it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from msgspec import Struct, field

from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.store.links.edit import EchoedEdit
from crdtsync.hub.store.logs.copies import Copies, Fork
from crdtsync.hub.store.state import State, merged_prefix

ROWS_AT_ONCE = 1000


class Rival(Struct, gc=False):
    """All that one node has written for a record since a fork."""

    rows: dict[str, bytes | None] = {}  # by prefix, the last of its own row and of each link's
    fields: set[str] = field(default_factory=set)  # of its map
    has_deleted_map: bool = False
    has_renamed: bool = False  # a record has come to the key, or has left it
    echoed: list[EchoedEdit] = []


Rivals = dict[str, list[Rival]]  # by the key of a record


def find(store: State, copies: Copies, fork: Fork) -> dict[str, Rivals]:
    """By entity, the records that several nodes have written, or of which the store has lost a row."""
    written: dict[str, dict[str, dict[str, Rival]]] = defaultdict(lambda: defaultdict(lambda: defaultdict(Rival)))
    for node, after in fork.common.items():
        for copy in copies.read(node, after):
            records = written[copy.entity]
            for prefix, key, row in copy.records():
                records[key][node].rows[prefix] = row
            for key in copy.deleted:
                records[key][node].has_deleted_map = True
            for key in copy.renamed:
                records[key][node].has_renamed = True
            for key, names in copy.fields.items():
                records[key][node].fields.update(names)
            for key, edits in copy.echoed.items():
                records[key][node].echoed += edits
    return {
        entity: _disputed(store, {key: list(by_node.values()) for key, by_node in records.items()})
        for entity, records in written.items()
    }


def last_rows(copies: Copies, entity: str, nodes: Iterable[str]) -> dict[str, bytes | None]:
    """Return by key the latest row that these nodes have written for each record, as far as its copy is kept."""
    found: dict[str, bytes | None] = {}
    own = merged_prefix(entity)
    for node in nodes:
        written = (each for copy in copies.read(node, "") if copy.entity == entity for each in copy.records())
        for key, row in {key: row for prefix, key, row in written if prefix == own}.items():
            if key not in found or read_merged(row).version > read_merged(found[key]).version:
                found[key] = row
    return found


def _disputed(store: State, written: Rivals) -> Rivals:
    """The other side's copy may have expired, so a record of one node counts too, unless the store has its rows."""
    keys = {key for key, rivals in written.items() if len(rivals) > 1}
    rows = (
        (key, prefix + key, row)
        for key, rivals in written.items()
        if len(rivals) == 1
        for prefix, row in rivals[0].rows.items()
    )
    for some in chunks(rows, ROWS_AT_ONCE):
        stored = store.rows.packed("", [name for _, name, _ in some])
        keys.update(key for (key, _, row), present in zip(some, stored, strict=True) if row != present)
    return {key: rivals for key, rivals in written.items() if key in keys}
