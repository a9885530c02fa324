"""What nodes have written concurrently for one record, as the copies of their rows have it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import permutations

from msgspec import Struct, field
from msgspec.structs import replace

from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.records.places import read_place
from crdtsync.hub.records.rival_renames import Replay, former_keys
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.store.links.edit import EchoedEdit
from crdtsync.hub.store.logs.copies import Copies, Copy, Fork, Rename
from crdtsync.hub.store.state import State, merged_prefix

ROWS_AT_ONCE = 1000


class Rival(Struct, gc=False):
    """All that one node has written for a record since a fork."""

    rows: dict[str, bytes | None] = {}  # by prefix, the last of its own row and of each link's
    fields: set[str] = field(default_factory=set)  # of its map
    has_deleted_map: bool = False
    has_renamed: bool = False  # a record has come to the key, or has left it
    is_only_holder: bool = False  # a record has come to the key, and no other has had it since the fork
    echoed: list[EchoedEdit] = []
    has_joined: bool = False  # its rows already take another node's into account
    # The node has written all this under another key, from which a second node has renamed the record.
    former_key: str = ""
    is_successor: bool = False  # of that second node
    freed: set[str] = field(default_factory=set)  # the `Route.places` in which it has cleared that key for the record


Rivals = dict[str, list[Rival]]  # by the key of a record


class _Writer:
    """Collects what one node has written for an entity since a fork."""

    def __init__(self, first_page: str) -> None:
        self.first_page = first_page  # its id.  Ids sort by time
        self.records: dict[str, Rival] = defaultdict(Rival)
        self.renames: list[Rename] = []
        self.own_keys: dict[str, str] = {}  # see `Replay`
        self.freed: dict[str, set[str]] = defaultdict(set)  # by key; see `Rival`

    def add(self, copy: Copy) -> None:
        self.renames += copy.renames
        for key in copy.renamed:
            is_unused = key not in self.records
            self.records[key].has_renamed, self.records[key].is_only_holder = True, is_unused
        for key in self.records.keys() & {rename.old for rename in copy.renames}:
            self.records[key].is_only_holder = False
        for prefix, key, row in copy.records():
            self.records[key].rows[prefix] = row
            self.records[key].has_joined |= bool(copy.joined)
        for key in copy.deleted:
            self.records[key].has_deleted_map = True
        for key, names in copy.fields.items():
            self.records[key].fields.update(names)
        for key, edits in copy.echoed.items():
            self.records[key].echoed += edits
        if place := copy.place:
            before = read_place(place.before)
            if before.is_taken and not (before.location or read_place(place.after).is_moving):
                self.freed[place.key].add(place.route)

    def keep_renames(self, renames: list[Rename]) -> None:
        """Forget its other renames.  Both nodes have made those, so they have the same records under those keys."""
        self.renames, keys = renames, {key for rename in renames for key in (rename.old, rename.new)}
        for key, rival in self.records.items():
            rival.has_renamed = key in keys

    def left_at(self, former: str, key: str, renamer: _Writer) -> Rival | None:
        """Return what it has done for a record, unless it knows of a rename at the record's former or present key."""
        former = self.own_keys.get(former, former)
        own = [self.records[each] for each in (former, key) if each in self.records]
        if any(rival.has_renamed or rival.has_joined for rival in own):
            return None
        if former not in self.records and former not in self.freed:
            return None
        rival, is_successor = self.records.get(former, Rival()), self.first_page > renamer.first_page
        return replace(rival, former_key=former, is_successor=is_successor, freed=self.freed.get(former, set()))


def find(store: State, copies: Copies, fork: Fork, replays: Mapping[str, Replay]) -> dict[str, Rivals]:
    """Return by entity the records that several nodes have written, or of which the store has lost a row.

    A record that an interrupted join has stored already has no rivals left.
    """
    writers: dict[str, dict[str, _Writer]] = defaultdict(dict)  # by entity and node
    joined: dict[str, Rivals] = defaultdict(dict)
    for node, after in fork.common.items():
        for page in copies.pages(node, after):
            for copy in copies.read_page(page):
                if fork.is_joined_in(copy, node):
                    joined[copy.entity] |= {key: [] for _, key, _ in copy.records()}
                else:
                    writers[copy.entity].setdefault(node, _Writer(page.id)).add(copy)
    for entity, replay in replays.items():
        former, successor = writers[entity][replay.former], writers[entity][replay.successor]
        former.keep_renames(replay.missing)
        successor.keep_renames(replay.further)
        former.own_keys, successor.own_keys = {own: key for key, own in replay.own_keys.items()}, replay.own_keys
    return {
        entity: _disputed(store, _by_record(list(by_node.values()))) | joined[entity]
        for entity, by_node in writers.items()
    }


def _by_record(writers: list[_Writer]) -> Rivals:
    """If only one node has renamed a record, list what the others have written for it under its new key too."""
    found: Rivals = defaultdict(list)
    for writer in writers:
        for key, rival in writer.records.items():
            found[key].append(rival)
    for renamer, other in permutations(writers, 2):
        for key, former in former_keys(renamer.renames).items():
            if key in found and (left := other.left_at(former, key, renamer)):
                found[key].append(left)
    return found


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
