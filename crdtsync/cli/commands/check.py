"""`crdtsync check DIR`: verifies the data directory of a stopped node."""

from __future__ import annotations

from pathlib import Path

import click

from crdtsync.cli.options import output_option
from crdtsync.cli.output import Printer

INVALID = 5  # exit status: the data is corrupt


@click.command("check")
@click.argument("directory", type=click.Path(exists=True, file_okay=False, path_type=Path), metavar="DIR")
@output_option
def command(directory: Path, output: str) -> int:
    """Check the data directory of a stopped node for corruption.

    Verifies every row, log entry and version vector in DIR and its workers' directories, and changes nothing. Exit
    status 5 if the data is corrupt.
    """
    from crdtsync.daemon.workers.directory import WorkersDirectory
    from crdtsync.storage.integrity.check import check

    report = check(directory)
    for store in WorkersDirectory(directory).stores():
        theirs = check(store)
        report.problems += [f"{store}: {problem}" for problem in theirs.problems]
        report.notes += [f"{store}: {note}" for note in ("this worker's store was checked too.", *theirs.notes)]
    plain = {"ok": report.ok, "problems": report.problems, "notes": report.notes, "figures": report.figures}
    Printer(output).one(plain, report.lines())
    return 0 if report.ok else INVALID
