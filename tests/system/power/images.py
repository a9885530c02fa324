"""A model of a disk that can lose power at any moment, keeping a random part of the unsynced changes.

It follows the rules of POSIX, not those of a particular file system:

- Each unsynced 512-byte sector independently has its contents from some moment since the last sync.
- A synced file has everything written before the sync began. An O_DSYNC write is durable when it returns.
- A creation, rename or removal is durable once its directory has been synced. Until then, any subset of a directory's
  changes may survive, in their original order.

Changes covered by a sync in progress may or may not survive, so a cut during a sync needs no special handling.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from .recording import CREATE, MKDIR, RENAME, SYNC_BEGIN, SYNC_END, TRUNCATE, UNLINK, WRITE, WRITE_THROUGH, Step

SECTOR = 512


class Change(NamedTuple):
    """A write or truncation that has not been synced yet."""

    offset: int  # write offset, or the new size if `data` is None
    data: bytes | None
    through: bool  # O_DSYNC: durable regardless of earlier changes


class File:
    """A file's durable contents and its unsynced changes."""

    def __init__(self) -> None:
        self.durable = bytearray()
        self.pending: list[Change] = []

    def add(self, step: Step) -> None:
        """Add a write or truncation to the unsynced changes."""
        data = None if step.kind == TRUNCATE else step.data
        self.pending.append(Change(step.offset, data, step.kind == WRITE_THROUGH))

    def settle(self, count: int) -> None:
        """Make the first `count` pending changes durable."""
        for change in self.pending[:count]:
            apply(self.durable, change)
        del self.pending[:count]

    def after_cut(self, rng: random.Random) -> bytes:
        """Return contents that the file could have after a power cut."""
        content = bytearray(self.durable)
        mode = rng.choice(("nothing", "everything", "beginning", "torn", "torn"))
        if mode == "torn":
            self._tear(content, rng)
            return bytes(content)
        kept = {"nothing": 0, "everything": len(self.pending)}.get(mode, rng.randint(0, len(self.pending)))
        for number, change in enumerate(self.pending):
            if number < kept or change.through:
                apply(content, change)
        return bytes(content)

    def _tear(self, content: bytearray, rng: random.Random) -> None:
        """Give each sector, and the file size, its state from a random moment since the last sync."""
        moments: dict[int, int] = {}
        size, until = len(content), rng.randint(0, len(self.pending))
        for number, change in enumerate(self.pending):
            if number < until or change.through:
                size = change.offset if change.data is None else max(size, change.offset + len(change.data))
            for sector, piece in sectors(change):
                if sector not in moments:
                    moments[sector] = rng.randint(0, len(self.pending))
                if number < moments[sector] or change.through:
                    apply(content, piece)
        apply(content, Change(size, None, False))


def apply(content: bytearray, change: Change) -> None:
    """Apply a write or a truncation to `content`."""
    offset, data, _ = change
    if data is None:
        del content[offset:]
        content.extend(bytes(offset - len(content)))
        return
    content.extend(bytes(max(0, offset - len(content))))
    content[offset : offset + len(data)] = data


def sectors(change: Change) -> Iterator[tuple[int, Change]]:
    """Split a write into (sector number, the part of the write in that sector)."""
    offset, data, through = change
    if data is None:
        return
    while data:
        size = SECTOR - offset % SECTOR
        yield offset // SECTOR, Change(offset, data[:size], through)
        offset, data = offset + size, data[size:]


Names = dict[str, File | None]  # path -> its file, or None for a directory


class Machine:
    """Replays recorded steps, and can simulate a power cut after any of them."""

    def __init__(self) -> None:
        self.now: Names = {}  # as the process sees it
        self.durable: Names = {}
        self.moves: dict[str, list[tuple[int, str, str, File | None]]] = {}  # directory -> its unsynced changes
        self._syncing: dict[int, tuple[File | None, int]] = {}  # sync number -> (file or None, changes covered)

    def follow(self, step: Step) -> None:
        """Replay one step."""
        kind, path, number, data = step
        if kind in (WRITE, WRITE_THROUGH, TRUNCATE):
            file = self.now[path]
            assert file is not None, f"{path} is a directory"
            file.add(step)
        elif kind == SYNC_BEGIN:
            self._begin(path, number)
        elif kind == SYNC_END:
            self._end(path, *self._syncing.pop(number))
        else:
            self._move(kind, path, data.decode())

    def _begin(self, path: str, number: int) -> None:
        file = self.now.get(path)
        self._syncing[number] = (file, len(self.moves.get(path, ())) if file is None else len(file.pending))

    def _end(self, path: str, file: File | None, count: int) -> None:
        if file is not None:
            file.settle(count)
            for number, (other, left) in self._syncing.items():  # concurrent syncs of the same file
                if other is file:
                    self._syncing[number] = (other, max(0, left - count))
            return
        moves = self.moves.get(path, [])
        for move in moves[:count]:
            change_names(self.durable, *move)
        del moves[:count]

    def _move(self, kind: int, path: str, new: str) -> None:
        file = {CREATE: File(), MKDIR: None}.get(kind, self.now.get(path))
        move = (kind, path, new, file)
        change_names(self.now, *move)
        parent = str(PurePosixPath(path).parent)
        self.moves.setdefault("" if parent == "." else parent, []).append(move)

    def cut(self, rng: random.Random, target: Path) -> None:
        """Simulate a power cut, and write the surviving files to the empty directory `target`."""
        names = dict(self.durable)
        for moves in self.moves.values():
            mode = rng.choice(("nothing", "everything", "any"))
            for move in moves:
                if mode == "everything" or (mode == "any" and rng.random() < 0.5):
                    change_names(names, *move)
        for path in sorted(names):
            file = names[path]
            if file is None:
                (target / path).mkdir(parents=True, exist_ok=True)
            elif all(str(up) in names for up in PurePosixPath(path).parents if str(up) != "."):
                (target / path).write_bytes(file.after_cut(rng))


def change_names(names: Names, kind: int, path: str, new: str, file: File | None) -> None:
    """Apply a creation, rename or removal to `names`. Removing a file that is absent does nothing."""
    if kind in (CREATE, MKDIR):
        names[path] = file
    elif kind == RENAME:
        if names.get(path) is file:
            names.pop(path, None)
        names[new] = file
    elif kind == UNLINK and names.get(path) is file:
        names.pop(path, None)
