"""What `crdtsync backup` does for a node with workers; `crdtsync.backup.workers` describes the files."""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from crdtsync.backup import Report, Summary, verify
from crdtsync.backup.chain import Chain
from crdtsync.backup.reader import Backup
from crdtsync.backup.workers import chains_of_workers, file_of_worker, without_workers_files, workers_in
from crdtsync.backup.writer import Progress, check_free
from crdtsync.daemon.workers.directory import WorkersDirectory
from crdtsync.encryption import Keys
from crdtsync.errors import BackupMismatch, CannotDecrypt, CrdtsyncError, Unavailable
from crdtsync.membership.placement import partition_patterns
from crdtsync.membership.workers import worker_number
from crdtsync.support.portable import sync_directory

if TYPE_CHECKING:
    from crdtsync.client.admin import AdminClient

CreateOne = Callable[[Path, Path, str | None], Summary]  # (data directory, file, --since)


def create_with_workers(
    directory: Path,
    file: Path,
    since: str | None,
    base: Path | None,
    force: bool,
    create_one: CreateOne,
    holdings: Callable[[], object],
    keys: Keys,
) -> dict[Path, Summary]:
    """Back up a node and then its workers. No file appears until all are made.

    `base` is the file that `since` names. `holdings` returns a value that changes when a partition moves.
    """
    made: dict[Path, Summary] = {}
    suffix = f".{secrets.token_hex(4)}.new"
    try:
        check_free(file, force, base or since, keys)
        before = holdings()
        made[file] = create_one(directory, Path(f"{file}{suffix}"), since)
        for number in map(worker_number, _workers_in(Path(f"{file}{suffix}"), keys)):
            target, its_base = file_of_worker(file, number), _base_of(number, since, base)
            check_free(target, force, its_base, keys)
            its_directory, its_since = (
                WorkersDirectory(directory).of(number),
                None if its_base is None else str(its_base),
            )
            made[target] = create_one(its_directory, Path(f"{target}{suffix}"), its_since)
        if holdings() != before:
            raise Unavailable("Partitions have moved during the backup.", hint="Run it again when they have settled.")
        for target in reversed(made):
            os.replace(f"{target}{suffix}", target)
        sync_directory(file.absolute().parent)
    finally:
        for target in made:
            Path(f"{target}{suffix}").unlink(missing_ok=True)
    return made


def _workers_in(file: Path, keys: Keys) -> list[str]:
    with Backup(file, keys) as backup:
        return workers_in(backup.header)


def _base_of(number: int, since: str | None, base: Path | None) -> Path | None:
    """Return the file on which a worker's incremental backup builds."""
    if not since:
        return None
    if base is None:
        raise BackupMismatch("A token does not cover the workers.", hint="Give --since the file of the last backup.")
    if not file_of_worker(base, number).exists():
        text = f"There is no {file_of_worker(base, number)} for worker {number} to build on."
        raise BackupMismatch(text, hint="Make a full backup, as after every change of the workers.")
    return file_of_worker(base, number)


def verify_with_workers(files: Sequence[Path], progress: Progress | None, keys: Keys) -> Report:
    """Verify the files of a node, and those of its workers."""
    own = [Path(file) for file in without_workers_files(files)]
    report = verify(own, progress, keys)
    if not report.ok:
        return report
    try:
        if len(own) == 1 and report.backups[0].incremental:  # there is no chain to check
            groups = [[file_of_worker(own[0], worker_number(name))] for name in _workers_in(own[0], keys)]
        else:
            groups = [_files_of(chain) for chain in chains_of_workers(Chain(own, keys))]
    except CrdtsyncError as error:
        report.problems.append(error.message)
        return report
    for group in groups:
        theirs = verify(group, progress, keys)
        report.problems += theirs.problems
        report.notes += theirs.notes
        report.backups += theirs.backups
    return report


def chains_to_merge(files: Sequence[Path], operator: AdminClient, keys: Keys) -> list[list[Path]]:
    """Return the files of a node and of each of its workers. Raises BackupMismatch unless the node can take all."""
    own = [Path(file) for file in without_workers_files(files)]
    if not any(_has_partitions(file, keys) for file in own):
        return [own]
    status = operator.status()
    if len((status.get("workers") or {}).get("each", ())) > 1:
        text = f"The backup has partitions, and those of {status['node']} are divided among its workers."
        raise BackupMismatch(text, hint="Run `crdtsync workers 1`, merge the backup, and then add the workers again.")
    return [*(_files_of(chain) for chain in chains_of_workers(Chain(own, keys))), own]


def _has_partitions(file: Path, keys: Keys) -> bool:
    """Return whether a backup or its workers' files have partitions. The node reports a file that cannot be read."""
    try:
        with Backup(file, keys) as backup:
            return bool(workers_in(backup.header) or partition_patterns(each.name for each in backup.sections))
    except CannotDecrypt:
        raise
    except CrdtsyncError:
        return False


def _files_of(chain: Chain) -> list[Path]:
    return [Path(backup.path) for backup in chain.backups]
