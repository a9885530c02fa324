"""Moves a table to another folder, or removes it.  At every moment, a folder has the whole table or none.

A file system renames a folder at once.  On S3 the objects are copied, and a note of the hub then makes the copy the
table.  What a kill leaves in the other folder goes at the table's next vacuum or erasure.
"""

from __future__ import annotations

from typing import NamedTuple

from crdtsync.hub.connector import Notes
from crdtsync.hub.connectors.delta.storage import Storage
from crdtsync.hub.kit.catalogue import SchemaRefused
from crdtsync.hub.kit.terms import require_current_term

MOVE = "move/"  # + the folder that a table leaves: a `Move`
ORIGIN = "origin/"  # + the folder that it goes to: the one that it leaves


class Move(NamedTuple):
    target: str  # empty if it is dropped
    table_id: str
    is_copied: bool


class Moves:
    """Its methods raise what those of `Table` do.  The caller has the table's lock."""

    def __init__(self, storage: Storage, notes: Notes) -> None:
        self._storage, self._notes = storage, notes

    def _move_from(self, folder: str) -> Move | None:
        note = self._notes.get(MOVE + folder)
        return None if note is None else Move(*note)

    def is_left(self, folder: str) -> bool:
        """Whether the files in it are only the remains of a table that has moved."""
        return (move := self._move_from(folder)) is not None and move.is_copied

    def move(self, source: str, target: str, table_id: str) -> None:
        """Raises SchemaRefused if the target has files."""
        self.clean_up(source, table_id)
        self._remove_if_left(target)
        if self._storage.names(target):
            raise SchemaRefused(f"the folder {target} has other files")
        require_current_term()
        if self._storage.renames_folders:
            self._storage.transfer(source, target)
            return
        self._notes.put(ORIGIN + target, source)
        self._note(source, Move(target, table_id, is_copied=False))
        self._storage.transfer(source, target)
        self._note(source, Move(target, table_id, is_copied=True))
        self.clean_up(target, table_id)

    def drop(self, folder: str, table_id: str) -> None:
        """Without an id, it only finishes a drop or a move that a kill has cut off."""
        if table_id:
            self.clean_up(folder, table_id)
            self._note(folder, Move("", table_id, is_copied=True))
        self._remove_if_left(folder)

    def _note(self, source: str, move: Move) -> None:
        require_current_term()
        self._notes.put(MOVE + source, list(move))
        self._notes.sync()

    def clean_up(self, folder: str, table_id: str) -> None:
        """Remove the unfinished copy of the table in this folder, and its remains in the folder that it has left."""
        if (move := self._move_from(folder)) is not None:
            if move.table_id == table_id and self._notes.get(ORIGIN + move.target) == folder:
                self._remove(move.target)
            self._notes.put(MOVE + folder, None)
        if (origin := self._notes.get(ORIGIN + folder)) is not None:
            self._remove_if_left(origin)
            self._notes.put(ORIGIN + folder, None)

    def make_room(self, folder: str) -> None:
        """For a new table in a folder that has none.  No earlier move may remove it afterwards."""
        self._remove_if_left(folder)
        self.clean_up(folder, "")

    def _remove_if_left(self, folder: str) -> None:
        if self.is_left(folder):
            self._remove(folder)
            self._notes.put(MOVE + folder, None)
            self._notes.sync()

    def _remove(self, folder: str) -> None:
        if names := self._storage.names(folder):
            require_current_term()
            self._storage.remove(folder, names)
