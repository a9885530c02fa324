"""`crdtsync import FILE`: objects of a file into a node."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, NamedTuple
from uuid import uuid4

import click

from crdtsync.cli.options import FilePath, Remote, Whole, bucket_option, connection_options
from crdtsync.cli.output import say
from crdtsync.errors import CrdtsyncError, InvalidValue

if TYPE_CHECKING:
    from crdtsync.files.dump.checkpoint import ImportPosition
    from crdtsync.files.dump.formats import Left, Line, Wide

FORMATS = ("ndjson", "csv")
OPEN_LINES_MAX = 1000  # lines behind an open quote at the end of a growing file: more are no cell, but a stray quote


@click.command("import")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path), metavar="FILE")
@click.option("--format", "form", type=click.Choice(FORMATS), help="What FILE is.  [by its name; ndjson]")
@click.option("--resume", type=FilePath(), metavar="POSITION",
              help="Keep in this file how far the import has come, and go on from there when it is there.")  # fmt: skip
@click.option("--growing/--finished", default=None,
              help="Whether more may come: then a last row without a line break waits for the next run.")  # fmt: skip
@click.option("--key-column", metavar="NAME",
              help="CSV with a row for each key, in column NAME; each other column is a field of its map.")  # fmt: skip
@click.option("--key-prefix", default="", metavar="TEXT", help="Put before the keys of --key-column.")
@click.option(
    "--json", "as_json", is_flag=True, help="Cells of such a table are in the JSON form where they read as it."
)
@click.option("--line-bytes-max", type=Whole(1, 2**32), metavar="BYTES", show_default=False,
              help="Most bytes that an object may have in FILE.  [268435456]")  # fmt: skip
@click.option("--dry-run", is_flag=True, help="Read the whole file, say what is wrong with it, and write nothing.")
@bucket_option
@connection_options
def command(
    remote: Remote, file: Path, form: str | None, resume: Path | None, growing: bool | None, key_column: str | None,
    key_prefix: str, as_json: bool, line_bytes_max: int | None, dry_run: bool, bucket: str,
) -> None:  # fmt: skip
    """Write objects from a file: NDJSON, or CSV for flat data.

    FILE is what `crdtsync export` writes; - is standard input.  Counters grow by the values in it, sets get the
    elements, registers and flags are set, ledgers get the movements that they lack; other data stays.
    docs/data-format.md has both forms.

    With --resume an import that was cut off, whatever cut it off, goes on exactly where it was when it is started again
    with the same arguments: no line is left out, and none is counted twice.  It then stays with one node.  Lines that
    were added to FILE since are imported, too.  A last row without a line break may be half a row, unless --finished
    says that it is not: it is left out, which is an error unless --growing says that more will come.
    """
    from crdtsync.files.dump.checkpoint import alone
    from crdtsync.files.dump.formats import LINE_BYTES_MAX, Wide

    kind = form or ("csv" if file.suffix.lower() in (".csv", ".tsv") else "ndjson")
    if key_column is not None and kind != "csv":
        raise click.UsageError("--key-column is for CSV.")
    wide = None if key_column is None else Wide(key_column, key_prefix, as_json)
    left: list[Left] = []
    passed: list[int] = []
    careful = growing or (growing is None and resume is not None)
    told = Told(file, kind, wide, line_bytes_max or LINE_BYTES_MAX, passed.append, left.append if careful else None)
    with ExitStack() as stack:
        stack.enter_context(named(file))
        source = sys.stdin.buffer if str(file) == "-" else stack.enter_context(file.open("rb"))
        if dry_run:
            from crdtsync.files.dump.importer import check

            count = check(told.lines(source))
            say(f"{count:,} objects can be read; nothing was written.")
        else:
            if resume is not None:
                stack.enter_context(alone(resume))
            transfer(remote, source, told, resume, bucket)
        if passed:
            say(f"Left out, as their fields hold another type: {len(passed):,}, the first in line {passed[0]:,}.")
        for row in left:
            tell_left(file, row, growing)


def tell_left(file: Path, row: Left, growing: bool | None) -> None:
    """Say that the last row was left out.

    Raises InvalidValue when nobody has said that more of it will come, or when it is too long to be believed.
    """
    if row.quoted:
        what = f"A quote is open in this row up to the end of the file, line {row.last:,}: all that was left out."
        hint = "Within a cell a quote is written twice."
    else:
        what = "The last row has no line break at its end and may be half a row: it was left out."
        hint = "--finished imports it as it is."
    what = f"{file}, line {row.first:,}: {what}"
    believed = row.last - row.first <= OPEN_LINES_MAX
    if growing and believed:
        say(what)
        return
    if believed:
        hint += "  --growing leaves it to the next run while the file is written to."
    raise InvalidValue(what, hint=hint, changed="")


@contextmanager
def named(file: Path) -> Iterator[None]:
    """An error that says which lines it is about also says of which file."""
    try:
        yield
    except CrdtsyncError as error:
        if hasattr(error, "lines"):
            error.message = f"{file}: {error.message}"
        raise


def transfer(remote: Remote, source: BinaryIO, told: Told, resume: Path | None, bucket: str) -> None:
    """Write what the source holds, from the position on."""
    from crdtsync.cli.progress import Progress
    from crdtsync.client.sync.connection import line_of
    from crdtsync.files.dump.checkpoint import save
    from crdtsync.files.dump.importer import Importer

    with remote.one_client() as client:
        position = begin(resume, client.name, bucket, line_of(client).batch_bytes_max)
        if resume is not None:
            save(resume, position)
            if position.line:
                say(f"Going on behind line {position.line:,}, of which {resume} tells.")
        total = os.fstat(source.fileno()).st_size if source.seekable() else None
        with Progress("Importing", "Imported", total, position.end) as progress:
            keep = (lambda at: save(resume, at)) if resume is not None else (lambda at: None)
            importer = Importer(client, position, keep, progress.update)
            importer.run(told.lines(source, position))


def begin(resume: Path | None, node: str, bucket: str, batch_bytes_max: int) -> ImportPosition:
    """Where to begin.  Raises InvalidValue, Misuse when the position belongs to another import."""
    from crdtsync.errors import Misuse
    from crdtsync.files.dump.checkpoint import ImportPosition, load
    from crdtsync.files.dump.importer import BATCH_BYTES, BATCH_OBJECTS

    position = load(resume, ImportPosition) if resume is not None else None
    if position is None:
        bounds = {"batch_objects": BATCH_OBJECTS, "batch_bytes": min(BATCH_BYTES, batch_bytes_max // 4)}
        return ImportPosition(id=f"import-{uuid4().hex}", node=node, bucket=bucket, **bounds)
    if (position.node, position.bucket) != (node, bucket):
        raise Misuse(
            f"{resume} is of an import into bucket {position.bucket} of node {position.node}, "
            f"not bucket {bucket} of {node}.",
            hint="Only the node that took the first part knows what it has taken: name it with --node.",
        )
    return position


class Told(NamedTuple):
    """What a file holds, as it was told."""

    file: Path
    kind: str
    wide: Wide | None
    line_bytes_max: int
    passed: Callable[[int], None]  # hears of objects that stand in a field beside another type
    left: Callable[[Left], None] | None  # hears of a last row that may be half there

    def lines(self, source: BinaryIO, position: ImportPosition | None = None) -> Iterator[Line]:
        """The objects of the file, behind the position.  Raises InvalidValue."""
        from crdtsync.files.dump.formats import Source, check_head
        from crdtsync.files.dump.importer import deadlines_last, one_type, only_once, skip

        lines = Source(source, str(self.file), line_bytes_max=self.line_bytes_max, left=self.left)
        head: list[str] = []
        if self.kind == "csv":
            head = lines.head()
            if head:
                check_head(head, self.wide)
        if position is not None and position.end:
            lines.go_on(position.line, *skip(source, position, lines.end, lines.start))
        found = lines.csv(head, self.wide) if self.kind == "csv" else lines.ndjson()
        found = deadlines_last(found, resumed=position is not None and position.end > 0)
        return only_once(one_type(found, self.passed))
