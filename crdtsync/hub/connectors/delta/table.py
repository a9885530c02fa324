"""One Delta table: its log, its columns, and whether it is the hub's.

- A table is the hub's if it has the property `MODE`.  No other table, and no folder with other files, is changed.
- A commit succeeds only on the very version that was read, and only in a term that was still current after that read.
  So a hub that wakes from a freeze cannot undo the work of its successor.
- The hub notes the table's id and version after each commit.  A table that lacks those has lost data.
- Files are added and deleted only under the table's `lock`, so that an erasure cannot delete uncommitted files.
"""

from __future__ import annotations

import math
import re
import threading
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple
from urllib.parse import unquote

import pyarrow as pa
from deltalake import CommitProperties, DeltaTable, PostCommitHookProperties, Schema, TableFeatures
from deltalake.exceptions import CommitFailedError, TableNotFoundError
from deltalake.transaction import AddAction, RemoveAction

from crdtsync.hub.connector import Notes, Unavailable
from crdtsync.hub.connectors.delta import columns
from crdtsync.hub.connectors.delta.moves import Moves
from crdtsync.hub.connectors.delta.storage import LOG, Storage
from crdtsync.hub.kit.catalogue import SchemaRefused
from crdtsync.hub.kit.terms import require_current_term
from crdtsync.support.clock import Clock

MODE = "crdtsync.mode"
SMALL, LARGE = "small-", "part-"  # how the names of the hub's data files begin.  A UUID follows
OWN_FILE = re.compile(rf"{SMALL}.*|{LARGE}[0-9a-f-]{{36}}\.parquet")
CHANGE_DATA = "_change_data"  # where other programs keep the former values of rows
CHECKPOINT_COMMITS = 10  # a table is opened for each batch, which reads the commits since its last checkpoint
LOG_HOURS_MIN = 24
GLANCE_SECONDS = 60.0  # for which a look at a table holds, unless its stamp changes.  S3 charges for each
VACUUM_SECONDS = 600.0
EXCLUSIVE = CommitProperties(max_commit_retries=0)
KEEP_LOG = PostCommitHookProperties(cleanup_expired_logs=False)  # which would list the whole log each time


class DataFile(NamedTuple):
    path: str  # without the escapes of the log, which the library adds again
    size: int


class Table:
    """Call `load` or `glance` first.  Its methods raise Unavailable, and what `storage.reporting` translates."""

    def __init__(self, storage: Storage, name: str, keep_seconds: float, notes: Notes, clock: Clock) -> None:
        self._storage, self._name, self._notes, self._clock = storage, name, notes, clock
        self._keep_hours = math.ceil(keep_seconds / 3600)
        self.location = f"{storage.root}/{name}"
        self.lock = notes.shared(f"lock/{name}", threading.RLock)
        self._moves = Moves(storage, notes)
        self._delta: DeltaTable | None = None
        self._has_other_files = False
        self._loaded_at, self._vacuumed_at = -math.inf, -math.inf
        self._stamp: object = None
        self.schema: Any = pa.schema([])

    # -- reading

    def load(self) -> None:
        """The library's incremental update overlooks that a table was deleted or replaced, so it needs a stamp."""
        position = self._notes.get(f"position/{self._name}")
        stamp, self._loaded_at = self._storage.stamp(self._name), -math.inf
        try:
            if self._moves.is_left(self._name):
                self._delta, self._has_other_files = None, False
            elif self._delta and stamp is not None and stamp == self._stamp:
                self._delta.update_incremental()
            else:
                self._delta = DeltaTable(self.location, storage_options=self._storage.options)
        except TableNotFoundError:
            self._delta, self._has_other_files = None, bool(set(self._storage.names(self._name)) - {LOG})
        self.schema = pa.schema(self._delta.schema().to_arrow() if self._delta else [])
        self._stamp, self._loaded_at = stamp, self._clock.monotonic()
        if position and not (self._delta and position[0] == self._id and position[1] <= self._delta.version()):
            self._notes.put(f"setback/{self._name}", self._clock.unique_id())
            self._notes.put(f"position/{self._name}", None)

    def glance(self) -> None:
        """`load`, unless the last look is probably still right."""
        is_recent = self._clock.monotonic() < self._loaded_at + GLANCE_SECONDS
        if not (is_recent and self._delta and self._stamp == self._storage.stamp(self._name)):
            self.load()

    @property
    def is_missing(self) -> bool:
        return self._delta is None and not self._has_other_files

    @property
    def _id(self) -> str:
        return str(self._delta.metadata().id) if self._delta else ""

    @property
    def mode(self) -> str:
        """Empty unless it is the hub's."""
        return self._delta.metadata().configuration.get(MODE, "") if self._delta else ""

    @property
    def digest(self) -> str:
        """Changes with every commit."""
        return f"{self._id}/{self._delta.version()}" if self._delta else ""

    @property
    def epoch(self) -> str:
        """Changes when a table that the hub has written is deleted or replaced, or goes back to an earlier version."""
        return str(self._notes.get(f"setback/{self._name}") or "")

    def obstacle(self, mode: str = "") -> str:
        """Why the hub must not write what is there, as a clause.  Empty for its own table, and for a missing one."""
        if self._delta is None:
            return "it has files that are no Delta table" if self._has_other_files else ""
        metadata, protocol = self._delta.metadata(), self._delta.protocol()
        if (own_mode := metadata.configuration.get(MODE)) not in columns.OWN_BY_MODE:
            return "the hub did not create it"
        if mode not in ("", own_mode):
            return f'it was written with mode = "{own_mode}"'
        features = set(protocol.reader_features or ()) - {"timestampNtz"}
        if features or protocol.min_reader_version == 2 or metadata.partition_columns:
            return "it has been given partitions, or features such as deletion vectors or column mapping"
        return "" if set(self.schema.names) >= set(columns.OWN_BY_MODE[own_mode]) else "it has lost the hub's columns"

    def require_own(self, mode: str) -> None:
        if obstacle := self.obstacle(mode):
            raise Unavailable(
                f"The hub leaves {self.location} alone, since {obstacle}. Give the flow another `resource`, or move "
                "that folder away."
            )

    def files(self) -> list[DataFile]:
        if self._delta is None:
            return []
        actions = pa.table(self._delta.get_add_actions())
        return list(map(DataFile, map(unquote, actions["path"].to_pylist()), actions["size_bytes"].to_pylist()))

    def open_file(self, file: DataFile) -> Any:
        return self._storage.open(f"{self._name}/{file.path}")

    # -- writing

    def create(self, mode: str, kinds: dict[str, str]) -> None:
        """With these columns and the hub's own.  It fails if a table has appeared meanwhile."""
        properties = {
            MODE: mode,
            "delta.checkpointInterval": str(CHECKPOINT_COMMITS),
            "delta.dataSkippingStatsColumns": columns.VERSION,  # or other programs would put values into the log
            "delta.deletedFileRetentionDuration": f"interval {self._keep_hours} hours",
            "delta.logRetentionDuration": f"interval {max(self._keep_hours, LOG_HOURS_MIN)} hours",
        }
        schema = pa.schema(columns.fields_of(self._with_free_names(kinds) | columns.OWN_BY_MODE[mode]))
        self._moves.make_room(self._name)
        require_current_term()
        self._storage.prepare(self._name)
        DeltaTable.create(
            self.location, schema, configuration=properties, storage_options=self._storage.options,
            commit_properties=EXCLUSIVE, raise_if_key_not_exists=False,
        )  # fmt: skip
        self._storage.sync_commit(self._name, 0)
        self.load()

    def add_columns(self, kinds: dict[str, str]) -> None:
        """Those whose names are free."""
        if self._delta and (new := self._with_free_names(kinds)):
            fields, version = Schema.from_arrow(pa.schema(columns.fields_of(new))).fields, self._delta.version()
            require_current_term()
            self._delta.alter.add_columns(fields, commit_properties=EXCLUSIVE, post_commithook_properties=KEEP_LOG)
            self._storage.sync_commit(self._name, version + 1)
            self.load()

    def _with_free_names(self, kinds: dict[str, str]) -> dict[str, str]:
        """Delta does not tell names apart by case."""
        taken, free = {name.lower() for name in (*columns.OWN, *self.schema.names)}, {}
        for name, kind in kinds.items():
            if name.lower() not in taken:
                taken.add(name.lower())
                free[name] = kind
        return free

    def put_file(self, name: str, content: Any, statistics: str) -> AddAction:
        """No reader sees it before `commit`."""
        self._storage.put(f"{self._name}/{name}", content)
        return AddAction(name, content.size, {}, int(self._clock.time() * 1000), True, statistics)

    def commit(self, added: Sequence[AddAction], removed: Sequence[DataFile]) -> None:
        """Afterwards the table has to be loaded again."""
        assert self._delta is not None
        now = int(self._clock.time() * 1000)
        removals = [RemoveAction(file.path, True, now, file.size, {}) for file in removed]
        self._commit([*added, *removals], "append", self._delta.schema())

    def overwrite(self, added: Sequence[AddAction], schema: Any) -> None:
        """Replace all files, and Arrow's `schema`.  Afterwards the table has to be loaded again."""
        assert self._delta is not None
        has_feature = "timestampNtz" in (self._delta.protocol().reader_features or ())
        if "local_datetime" in map(columns.type_of_field, schema) and not has_feature:
            require_current_term()
            self._delta.alter.add_feature(
                TableFeatures.TimestampWithoutTimezone, allow_protocol_versions_increase=True,
                commit_properties=EXCLUSIVE, post_commithook_properties=KEEP_LOG,
            )  # fmt: skip
            self._storage.sync_commit(self._name, self._delta.version())
        self._commit(list(added), "overwrite", Schema.from_arrow(schema))

    def _commit(self, actions: list[AddAction | RemoveAction], mode: str, schema: Schema) -> None:
        assert self._delta is not None
        version = self._delta.version() + 1
        require_current_term()
        self._loaded_at = -math.inf
        try:
            self._delta.create_write_transaction(
                actions, mode, schema, commit_properties=EXCLUSIVE, post_commithook_properties=KEEP_LOG
            )
        except CommitFailedError as error:
            raise Unavailable(f"The commit to {self.location} has failed, perhaps for another writer's.") from error
        self._stamp = self._storage.stamp(self._name)
        self._storage.sync_commit(self._name, version)
        self._notes.put(f"position/{self._name}", [self._id, version])

    def move_to(self, name: str) -> None:
        """With its log, so that time travel goes on.  Raises SchemaRefused."""
        position, self._loaded_at = self._notes.get(f"position/{self._name}"), -math.inf
        self._notes.put(f"position/{self._name}", None)  # or the empty folder would seem to have lost data
        try:
            self._moves.move(self._name, name, self._id)
        except SchemaRefused:
            self._notes.put(f"position/{self._name}", position)
            raise
        self._notes.put(f"position/{name}", position)
        self._notes.put(f"setback/{name}", self.epoch or None)

    def drop(self) -> None:
        self._loaded_at = -math.inf
        self._notes.put(f"position/{self._name}", None)
        self._moves.drop(self._name, self._id)

    def vacuum(self) -> None:
        """Now and then, delete the expired files and commits, and the files of commits that never happened."""
        if self._clock.monotonic() >= self._vacuumed_at + VACUUM_SECONDS:
            self.load()
            if self._delta is not None and not self.obstacle():
                self._delta.vacuum(self._keep_hours, False, False, full=True, post_commithook_properties=KEEP_LOG)
                self._delta.cleanup_metadata()
                self._moves.clean_up(self._name, self._id)
            self._vacuumed_at = self._clock.monotonic()

    def purge(self, is_doomed: Callable[[DataFile], bool]) -> None:
        """Delete the data of earlier versions.  A vacuum would spare what a fast clock has dated.

        A file that the log does not know may be about to be committed by another program, so `is_doomed` decides.
        Names that begin with `_` or `.` have no data by Delta's convention, and stay.
        """
        names = self._storage.names(self._name)  # first, so that it lacks the files of any later commit
        self.load()
        if self._delta is not None and not self.obstacle():
            needed = {file.path for file in self.files()}
            unused = [name for name in names if name not in needed]
            old = [name for name in unused if OWN_FILE.fullmatch(name) or name == CHANGE_DATA]
            others = [name for name in unused if not (OWN_FILE.fullmatch(name) or name.startswith(("_", ".")))]
            if paths := {path for name in others for path in self._storage.files(self._name, name)} - needed:
                replaced = self._replaced_files()
                old += [path for path in paths if path in replaced or is_doomed(DataFile(path, 0))]
            require_current_term()
            self._storage.remove(self._name, old)
            self._moves.clean_up(self._name, self._id)

    def _replaced_files(self) -> set[str]:
        """Those that a commit has removed, and those that are so old that the log may have forgotten that."""
        assert self._delta is not None
        removed = self._delta.vacuum(0, dry_run=True, enforce_retention_duration=False)
        expired = self._delta.vacuum(self._keep_hours, dry_run=True, enforce_retention_duration=False, full=True)
        return {*removed, *expired}
