"""`crdtsync import FILE`: imports objects from a file into a node."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, NamedTuple
from uuid import uuid4

import click

from crdtsync.cli.options import FilePath, Integer, Remote, bucket_option, connection_options
from crdtsync.cli.output import say
from crdtsync.errors import CrdtsyncError, InvalidValue

if TYPE_CHECKING:
    from crdtsync.files.dump.checkpoint import ImportPosition
    from crdtsync.files.dump.formats import Line, PartialRow, Wide

FORMATS = ("ndjson", "csv")
OPEN_LINES_MAX = 1000  # an unclosed quote at the end of a growing file that spans more lines is taken for a stray one


@click.command("import")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path), metavar="FILE")
@click.option("--format", "form", type=click.Choice(FORMATS),
              help="File format.  [default: csv if FILE ends in .csv or .tsv, otherwise ndjson]")  # fmt: skip
@click.option("--resume", type=FilePath(), metavar="POSITION",
              help="Save progress in this file, and resume from it if it exists.")  # fmt: skip
@click.option("--growing/--finished", default=None,
              help="Whether FILE is still being written. If so, an unterminated last row is left for the next run.",
              )  # fmt: skip
@click.option("--key-column", metavar="NAME",
              help="Import each CSV row as a map: column NAME is the key, the other columns are fields.")  # fmt: skip
@click.option("--key-prefix", default="", metavar="TEXT", help="Prefix for the keys from --key-column.")
@click.option("--json", "as_json", is_flag=True, help="With --key-column, parse cells that are valid JSON.")
@click.option("--line-bytes-max", type=Integer(1, 2**32), metavar="BYTES", show_default=False,
              help="Maximum size of one object in FILE.  [default: 268435456]")  # fmt: skip
@click.option("--dry-run", is_flag=True, help="Validate the entire file and write nothing.")
@bucket_option
@connection_options
def command(
    remote: Remote, file: Path, form: str | None, resume: Path | None, growing: bool | None, key_column: str | None,
    key_prefix: str, as_json: bool, line_bytes_max: int | None, dry_run: bool, bucket: str,
) -> None:  # fmt: skip
    """Import objects from an NDJSON or CSV file.

    FILE has the format that `crdtsync export` writes; - reads standard input. Counters are incremented by the values in
    the file, elements are added to sets, registers and flags are set, and ledgers get the movements that they lack.
    Other data is unchanged. docs/reference/data-format.md describes both formats.

    With --resume, rerunning an interrupted import with the same arguments continues exactly where it stopped: no line
    is skipped or applied twice. Every run must use the same node. Lines appended to FILE in the meantime are imported
    too. A last row without a line break may be incomplete, so it is skipped unless you pass --finished. Skipping it is
    an error unless you pass --growing.
    """
    from crdtsync.files.dump.checkpoint import exclusive_use
    from crdtsync.files.dump.formats import LINE_BYTES_MAX, Wide

    kind = form or ("csv" if file.suffix.lower() in (".csv", ".tsv") else "ndjson")
    if key_column is not None and kind != "csv":
        raise click.UsageError("--key-column only applies to CSV.")
    wide = None if key_column is None else Wide(key_column, key_prefix, as_json)
    left: list[PartialRow] = []
    skipped: list[int] = []
    hold_back = growing or (growing is None and resume is not None)
    limit = line_bytes_max or LINE_BYTES_MAX
    input_file = InputFile(file, kind, wide, limit, skipped.append, left.append if hold_back else None)
    with ExitStack() as stack:
        stack.enter_context(errors_with_file_name(file))
        source = sys.stdin.buffer if str(file) == "-" else stack.enter_context(file.open("rb"))
        if dry_run:
            from crdtsync.files.dump.importer import check

            count = check(input_file.lines(source))
            say(f"{count:,} objects are valid; nothing was written.")
        else:
            if resume is not None:
                stack.enter_context(exclusive_use(resume))
            run_import(remote, source, input_file, resume, bucket)
        if skipped:
            say(f"Skipped because their field holds another type: {len(skipped):,}, the first on line {skipped[0]:,}.")
        for row in left:
            report_partial_row(file, row, growing)


def report_partial_row(file: Path, row: PartialRow, growing: bool | None) -> None:
    """Report that the last row was skipped.

    Raises InvalidValue without --growing, or if the row spans more than OPEN_LINES_MAX lines.
    """
    if row.quoted:
        what = f"A quote in this row is still open at the end of the file, line {row.last:,}; these lines were skipped."
        hint = "A quote inside a cell must be doubled."
    else:
        what = "The last row has no line break and may be incomplete; it was skipped."
        hint = "Pass --finished to import it as it is."
    what = f"{file}, line {row.first:,}: {what}"
    plausible = row.last - row.first <= OPEN_LINES_MAX
    if growing and plausible:
        say(what)
        return
    if plausible:
        hint += " If the file is still being written, pass --growing to leave the row for the next run."
    raise InvalidValue(what, hint=hint, changed="")


@contextmanager
def errors_with_file_name(file: Path) -> Iterator[None]:
    """Add the file name to errors that carry line numbers."""
    try:
        yield
    except CrdtsyncError as error:
        if hasattr(error, "lines"):
            error.message = f"{file}: {error.message}"
        raise


def run_import(remote: Remote, source: BinaryIO, input_file: InputFile, resume: Path | None, bucket: str) -> None:
    """Import `source`, starting at the saved position if there is one."""
    from crdtsync.cli.progress import Progress
    from crdtsync.client.sync.connection import connection_of
    from crdtsync.files.dump.checkpoint import save
    from crdtsync.files.dump.importer import Importer

    with remote.one_client() as client:
        position = start_position(resume, client.name, bucket, connection_of(client).batch_bytes_max)
        if resume is not None:
            save(resume, position)
            if position.line:
                say(f"Resuming after line {position.line:,}, as recorded in {resume}.")
        total = os.fstat(source.fileno()).st_size if source.seekable() else None
        with Progress("Importing", "Imported", total, position.end) as progress:
            save_position = (lambda at: save(resume, at)) if resume is not None else (lambda at: None)
            importer = Importer(client, position, save_position, progress.update)
            importer.run(input_file.lines(source, position))


def start_position(resume: Path | None, node: str, bucket: str, batch_bytes_max: int) -> ImportPosition:
    """Return the saved position or a new one. Raises InvalidValue, or Misuse if it belongs to another import."""
    from crdtsync.errors import Misuse
    from crdtsync.files.dump.checkpoint import ImportPosition, load
    from crdtsync.files.dump.importer import BATCH_BYTES, BATCH_OBJECTS

    position = load(resume, ImportPosition) if resume is not None else None
    if position is None:
        bounds = {"batch_objects": BATCH_OBJECTS, "batch_bytes": min(BATCH_BYTES, batch_bytes_max // 4)}
        return ImportPosition(id=f"import-{uuid4().hex}", node=node, bucket=bucket, **bounds)
    if (position.node, position.bucket) != (node, bucket):
        raise Misuse(
            f"{resume} belongs to an import into bucket {position.bucket} of node {position.node}, "
            f"not bucket {bucket} of {node}.",
            hint="Only the original node knows which batches it has applied. Select it with --node.",
        )
    return position


class InputFile(NamedTuple):
    """The file to import and the options for parsing it."""

    file: Path
    kind: str
    wide: Wide | None
    line_bytes_max: int
    skipped: Callable[[int], None]  # called with the line number of each object that is marked "beside"
    left: Callable[[PartialRow], None] | None  # called with a last row that may be incomplete

    def lines(self, source: BinaryIO, position: ImportPosition | None = None) -> Iterator[Line]:
        """Return the file's objects after `position`. Raises InvalidValue."""
        from crdtsync.files.dump.formats import Source, check_head
        from crdtsync.files.dump.importer import (
            reject_misplaced_deadlines,
            reject_repeated_mvregister,
            skip,
            skip_type_conflicts,
        )

        lines = Source(source, str(self.file), line_bytes_max=self.line_bytes_max, left=self.left)
        head: list[str] = []
        if self.kind == "csv":
            head = lines.head()
            if head:
                check_head(head, self.wide)
        if position is not None and position.end:
            lines.resume_at(position.line, *skip(source, position, lines.end, lines.start))
        found = lines.csv(head, self.wide) if self.kind == "csv" else lines.ndjson()
        found = reject_misplaced_deadlines(found, resumed=position is not None and position.end > 0)
        return reject_repeated_mvregister(skip_type_conflicts(found, self.skipped))
