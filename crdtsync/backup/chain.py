"""Backup chains: one full backup followed by incremental backups, each building on the ones before it."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from crdtsync.backup.content import Section
from crdtsync.backup.reader import Backup
from crdtsync.clocks.tokens import make_token
from crdtsync.clocks.vector import Clock, covers
from crdtsync.encryption import Keys
from crdtsync.errors import BackupMismatch, CrdtsyncError

Path = str | os.PathLike[str]


def as_list(paths: Path | Sequence[Path]) -> list[Path]:
    """Return one path or a sequence of paths as a list."""
    return [paths] if isinstance(paths, str | os.PathLike) else list(paths)


class Chain:
    """Backups in the order in which they must be applied. Each file stays closed until its rows are read."""

    def __init__(self, paths: Sequence[Path], keys: Keys = ()) -> None:
        """Order `paths`, given in any order. Raises BackupMismatch, and the errors of `Backup`."""
        if not paths:
            raise BackupMismatch("No backup file was given.")
        self.keys = keys
        self.backups = _in_order([_read_header(path, keys) for path in paths])

    @property
    def last(self) -> Backup:
        """The newest backup, whose state the chain restores."""
        return self.backups[-1]


def _read_header(path: Path, keys: Keys) -> Backup:
    """Read a backup's header and sections, then close it: a long chain could exhaust the file descriptors."""
    with Backup(path, keys) as backup:
        return backup


def _in_order(backups: list[Backup]) -> list[Backup]:
    full = [backup for backup in backups if not backup.incremental]
    if len(full) > 1:  # an increment on a backup of an empty store also counts as full
        full = [backup for backup in full if backup.sections] or full[:1]
    if len(full) != 1:
        names = ", ".join(backup.path for backup in full) or "none"
        raise BackupMismatch(f"A chain needs exactly one full backup; found {names}.")
    ordered, left = full, sorted((backup for backup in backups if backup.incremental), key=_event_count)
    state = {section.name: section.clock for section in full[0].sections}
    while left:
        following = next((backup for backup in left if _builds_on(backup, state)), None)
        if following is None:
            raise _chain_error(left[0], ordered[-1])
        for section in following.sections:
            state[section.name] = section.clock
        ordered.append(following)
        left.remove(following)
    return ordered


def _builds_on(backup: Backup, state: dict[str, Clock]) -> bool:
    """Return whether the backup can follow `state`: every section can, and the backup has seen all of `state`."""
    reached = {section.name: section.clock for section in backup.sections}
    based = all(_can_follow(section, state.get(section.name, {})) for section in backup.sections)
    return based and all(covers(reached.get(name, {}), clock) for name, clock in state.items())


def _can_follow(section: Section, held: Clock) -> bool:
    """Return whether applying the section to a bucket at `held` gives exactly the section's state.

    The bucket must cover the section's base. The section must also list the kept keys, unless no row of the bucket can
    have been garbage-collected.
    """
    return covers(held, section.base) and (section.kept or not held or covers(held, section.floor))


def _event_count(backup: Backup) -> int:
    return sum(sum(section.flat_clock[1::2]) for section in backup.sections)


def _chain_error(backup: Backup, before: Backup) -> BackupMismatch:
    parent = f" It names {backup.header.parent} as its parent." if backup.header.parent else ""
    return BackupMismatch(
        f"{backup.path} does not build on {before.path} ({before.header.id}).{parent}",
        hint="Give the full backup and every increment after it; `crdtsync backup verify` shows each one's parent.",
    )


class Link(NamedTuple):
    """The identity of one backup and of its parent."""

    id: str
    token: str
    parent: str  # id of the parent; "" if unknown or if there is none
    base: str  # `state` of the parent; "" for a full backup
    state: str  # as `token`, but with the entries of retired actors

    def follows(self, other: Link) -> bool:
        """Return whether this backup builds on `other`. Without a parent id, any backup of that state matches."""
        return other.id == self.parent if self.parent else other.state == self.base


def lineage(since: Path, folders: Iterable[Path], keys: Keys = ()) -> set[str]:
    """Return the ids of the backup `since` and of all its ancestors that can be found in `folders`.

    If `since` is a str, it is the backup's token, not its path. Raises BackupDamaged, UnsupportedFormat, OSError if
    `since` cannot be read.
    """
    candidates = [link for folder in folders for link in _links(folder, keys)]
    left = [link for link in candidates if link.token == since] if isinstance(since, str) else [_link(since, keys)]
    found: set[str] = set()
    while left:
        link = left.pop()
        if link.id not in found:
            found.add(link.id)
            left += [other for other in candidates if link.follows(other)]
    return found


def _links(folder: Path, keys: Keys) -> Iterator[Link]:
    for name in os.listdir(folder):
        with contextlib.suppress(CrdtsyncError, OSError):  # skip files that are not backups
            yield _link(os.path.join(folder, name), keys)


def _link(path: Path, keys: Keys) -> Link:
    backup = _read_header(path, keys)
    header, base = backup.header, {section.name: section.base for section in backup.sections if section.flat_base}
    state = make_token(header.cluster, {section.name: section.clock for section in backup.sections})
    return Link(header.id, header.token, header.parent, make_token(header.cluster, base) if base else "", state)
