"""A chain of backups: one full backup, and further ones that each build on what those before it hold."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from crdtsync.backup.content import Section
from crdtsync.backup.reader import Backup
from crdtsync.clocks.tokens import make_token
from crdtsync.clocks.vector import Clock, covers
from crdtsync.errors import BackupMismatch, CrdtsyncError

Path = str | os.PathLike[str]


def as_list(paths: Path | Sequence[Path]) -> list[Path]:
    """One path or several as a list."""
    return [paths] if isinstance(paths, str | os.PathLike) else list(paths)


class Chain:
    """Backups in the order in which they build on each other; their files are closed until somebody reads on."""

    def __init__(self, paths: Sequence[Path]) -> None:
        """`paths` in any order.  Raises BackupMismatch, BackupDamaged, UnsupportedFormat, OSError."""
        if not paths:
            raise BackupMismatch("No backup was named.")
        self.backups = _in_order([_look_at(path) for path in paths])

    @property
    def last(self) -> Backup:
        """The one whose state the chain leads to."""
        return self.backups[-1]


def _look_at(path: Path) -> Backup:
    """What a file says of itself.  Of a long chain not all may be open at once: a process has only so many."""
    with Backup(path) as backup:
        return backup


def _in_order(backups: list[Backup]) -> list[Backup]:
    full = [backup for backup in backups if not backup.incremental]
    if len(full) > 1:  # what builds on a backup of nothing is a full one
        full = [backup for backup in full if backup.sections] or full[:1]
    if len(full) != 1:
        names = ", ".join(backup.path for backup in full) or "none"
        raise BackupMismatch(f"A chain begins with one full backup; here that is {names}.")
    ordered, left = full, sorted((backup for backup in backups if backup.incremental), key=_events)
    state = {section.name: section.clock for section in full[0].sections}
    while left:
        following = next((backup for backup in left if _builds_on(backup, state)), None)
        if following is None:
            raise _misfit(left[0], ordered[-1])
        for section in following.sections:
            state[section.name] = section.clock
        ordered.append(following)
        left.remove(following)
    return ordered


def _builds_on(backup: Backup, state: dict[str, Clock]) -> bool:
    """Whether the backup leads on from `state`: its base is there, and nothing that it has not seen or cannot drop."""
    reached = {section.name: section.clock for section in backup.sections}
    based = all(_can_follow(section, state.get(section.name, {})) for section in backup.sections)
    return based and all(covers(reached.get(name, {}), clock) for name, clock in state.items())


def _can_follow(section: Section, held: Clock) -> bool:
    """Whether the section makes its own state of one at `held`: it names what is gone, or nothing of that can be."""
    return covers(held, section.base) and (section.kept or not held or covers(held, section.floor))


def _events(backup: Backup) -> int:
    return sum(sum(section.flat_clock[1::2]) for section in backup.sections)


def _misfit(backup: Backup, before: Backup) -> BackupMismatch:
    parent = f" It names {backup.header.parent} as its parent." if backup.header.parent else ""
    return BackupMismatch(
        f"{backup.path} does not build on {before.path} ({before.header.id}).{parent}",
        hint="Name the full backup and every one between; `crdtsync backup verify` shows what builds on what.",
    )


class Link(NamedTuple):
    """Where one backup stands among others."""

    id: str
    token: str
    parent: str  # id of what it builds on; "": not known, or nothing
    base: str  # token of what it builds on; "": nothing

    def follows(self, other: Link) -> bool:
        """Whether it builds on the other.  Of several with one token, without an id, it may be any."""
        return other.id == self.parent if self.parent else other.token == self.base


def lineage(since: Path, folders: Iterable[Path]) -> set[str]:
    """Ids of the backup at `since`, and of all that it builds on, as far as the files in `folders` tell.

    A str is the token of the backup, not its path.  Raises BackupDamaged, UnsupportedFormat, OSError for `since`.
    """
    beside = [link for folder in folders for link in _links(folder)]
    left = [link for link in beside if link.token == since] if isinstance(since, str) else [_link(since)]
    found: set[str] = set()
    while left:
        link = left.pop()
        if link.id not in found:
            found.add(link.id)
            left += [other for other in beside if link.follows(other)]
    return found


def _links(folder: Path) -> Iterator[Link]:
    for name in os.listdir(folder):
        with contextlib.suppress(CrdtsyncError, OSError):  # what is no backup
            yield _link(os.path.join(folder, name))


def _link(path: Path) -> Link:
    backup = _look_at(path)
    header, base = backup.header, {section.name: section.base for section in backup.sections if section.flat_base}
    return Link(header.id, header.token, header.parent, make_token(header.cluster, base) if base else "")
