"""Verifies backups: reads every byte and reports problems in plain words."""

from __future__ import annotations

import time
from collections.abc import Sequence

import msgspec

from crdtsync.backup.chain import Chain, Path, as_list
from crdtsync.backup.content import Summary
from crdtsync.backup.reader import Backup, Rows
from crdtsync.backup.writer import Progress
from crdtsync.encryption import Keys
from crdtsync.errors import BackupDamaged, CannotDecrypt, CrdtsyncError
from crdtsync.kernels import rows_digest


class Report(msgspec.Struct):
    """The result of `verify`."""

    problems: list[str] = []  # empty if all backups are intact
    notes: list[str] = []
    backups: list[Summary] = []  # summaries of the backups that could be read

    @property
    def ok(self) -> bool:
        """Whether no problem was found."""
        return not self.problems

    def refuse(self) -> None:
        """Raise BackupDamaged with the first problem, if there is one."""
        if self.problems:
            raise BackupDamaged(self.problems[0])

    def lines(self) -> list[str]:
        """Return the report as text, one finding per line."""
        problems = [f"WRONG  {problem}" for problem in self.problems]
        return [*problems, *(f"note   {note}" for note in self.notes)]


def verify(paths: Path | Sequence[Path], progress: Progress | None = None, keys: Keys = ()) -> Report:
    """Verify the backups at `paths`, and that they form a chain if there are several. Changes nothing.

    `progress` is called with the bytes read and the total bytes of the current file. `keys` are for encrypted
    files, from `crdtsync.encryption.identities`. Corruption is returned in the report. Raises OSError.
    """
    files = as_list(paths)
    report = Report()
    for path in files:
        _verify_file(path, report, progress, keys)
    if report.ok and (len(files) > 1 or not report.backups[0].incremental):
        try:
            report.notes.append(_describe_chain(Chain(files, keys)))
        except CrdtsyncError as error:
            report.problems.append(error.message)
    elif report.ok:
        report.notes.append("This backup builds on another: give the earlier backups too, to check the chain.")
    return report


def _verify_file(path: Path, report: Report, progress: Progress | None, keys: Keys) -> None:
    try:
        with Backup(path, keys) as backup:
            _read_all(backup, report, progress)
            summary = backup.summary()
    except CrdtsyncError as error:
        report.problems.append(f"{error.message} {error.hint}" if isinstance(error, CannotDecrypt) else error.message)
        return
    report.backups.append(summary)
    kind = "incremental" if summary.incremental else "full"
    when = time.strftime("%Y-%m-%d %H:%M:%SZ", time.gmtime(summary.created / 1000))
    parent = f", built on {summary.parent}" if summary.parent else ""
    report.notes.append(
        f"{backup.path}: {kind} backup {summary.id}{parent} of node {summary.node}, cluster {summary.cluster:016x}, "
        f"{when}: {summary.rows:,} rows in {summary.buckets:,} buckets, {summary.bytes:,} bytes."
    )


def _read_all(backup: Backup, report: Report, progress: Progress | None) -> None:
    """Read every record. For buckets backed up in full, also check the row count and the digest."""
    digests = [0] * len(backup.sections)
    counts = [0] * len(backup.sections)
    for part in backup.parts():
        if isinstance(part, Rows):
            digests[part.section] += rows_digest(part.staged.rows)  # type: ignore[arg-type]
            counts[part.section] += len(part.staged.rows)
        if progress is not None:
            progress(backup.offset, backup.bytes)
    for section, digest, count in zip(backup.sections, digests, counts, strict=True):
        full = not section.flat_base
        if full and section.digest is not None and section.digest != (digest % 2**128).to_bytes(16, "big"):
            report.problems.append(f"{backup.path}: the rows of bucket {section.name!r} do not match its digest.")
        if full and count != section.rows:
            report.problems.append(f"{backup.path}: bucket {section.name!r} has {count} rows, not {section.rows}.")


def _describe_chain(chain: Chain) -> str:
    steps = len(chain.backups)
    what = "This backup restores" if steps == 1 else f"These {steps} backups restore"
    return f"{what} {sum(section.rows for section in chain.last.sections):,} rows."
