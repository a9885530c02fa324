"""`crdtsync import FILE`: imports objects from a file, or from a running Redis, into a node."""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

import click
from click.core import ParameterSource

from crdtsync.cli.key_options import identity_option
from crdtsync.cli.options import FilePath, Integer, Remote, bucket_option, connection_options
from crdtsync.cli.output import say
from crdtsync.encryption import Keys, whole_plaintext
from crdtsync.errors import BatchMisuse, CrdtsyncError, ExtraMissing, InvalidValue, Misuse
from crdtsync.support.extras import install_advice

if TYPE_CHECKING:
    from crdtsync.client import Client
    from crdtsync.files.dump.checkpoint import ImportPosition
    from crdtsync.files.dump.formats import Line
    from crdtsync.files.dump.source import Options, Source
    from crdtsync.files.table import PartialRow

FORMATS = ("ndjson", "csv", "tsv", "xlsx", "parquet")
OPEN_LINES_MAX = 1000  # an unclosed quote at the end of a growing file that spans more lines is taken for a stray one


class FileOrRedis(click.Path):
    """It gives a Path, or the URL of a Redis as a str."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return value if str(value).startswith(("redis://", "rediss://")) else super().convert(value, param, ctx)


def parse_types(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> dict[str, str]:
    from crdtsync.files.dump.columns import ALIASES, COLUMN_TYPES

    types = {}
    for each in given:
        column, _, kind = each.rpartition("=")
        types[column] = ALIASES.get(kind, kind)
        if not column or types[column] not in COLUMN_TYPES:
            raise click.BadParameter(f"{each!r} is not COLUMN=TYPE. The types are {', '.join(COLUMN_TYPES)}.")
    return types


def parse_encoding(ctx: click.Context, param: click.Parameter, name: str) -> str:
    try:
        "".encode(name or "utf-8")
    except (LookupError, UnicodeError):
        raise click.BadParameter(f"{name!r} is unknown. Use a name such as windows-1251.") from None
    return name


def parse_delimiter(ctx: click.Context, param: click.Parameter, text: str) -> str:
    mark = "\t" if text in ("tab", "\\t") else text
    if len(mark) > 1 or mark in ('"', "\r", "\n", " "):
        raise click.BadParameter("Use one character other than a quote or a space, or the word tab.")
    return mark


@click.command("import")
@click.argument("file", type=FileOrRedis(exists=True, dir_okay=False, allow_dash=True, path_type=Path), metavar="FILE")
@click.option("--format", type=click.Choice(FORMATS), help="File format.  [default: detected]")
@click.option("--key-column", metavar="NAME",
              help="Import each row as a map: column NAME is the key, the other columns are fields.")  # fmt: skip
@click.option("--key-prefix", default="", metavar="TEXT", help="Prefix for the keys from --key-column.")
@click.option("--type", "types", multiple=True, metavar="COLUMN=TYPE", callback=parse_types,
              help="The type of a column: text, integer, float, decimal, boolean, date, datetime, list, json, "
              "pncounter, gcounter, flag, orset or gset. Repeatable.")  # fmt: skip
@click.option("--json", "as_json", is_flag=True, help="With --key-column, parse cells that are valid JSON.")
@click.option("--duplicates", type=click.Choice(("error", "first", "last", "merge")), default="error",
              help="What to do if rows have the same key: stop with an error, use the first, use the last, or merge "
              "them all in order.")  # fmt: skip
@click.option("--repeated", type=click.Choice(("error", "skip", "add", "restart")), default="error",
              help="What to do if an earlier import has added the file's amounts to the counters: stop with an error, "
              "import all but those amounts, or add them again. Only restart does not continue an interrupted "
              "import.")  # fmt: skip
@click.option("--skip-keyless", is_flag=True, help="Skip rows whose --key-column is empty.")
@click.option("--encoding", default="", metavar="NAME", callback=parse_encoding,
              help="Text encoding, such as windows-1252 or utf-16.  [default: UTF-8]")  # fmt: skip
@click.option("--delimiter", default="", metavar="CHARACTER", callback=parse_delimiter,
              help="What separates the cells of CSV.  [default: detected]")  # fmt: skip
@click.option(
    "--sheet",
    default="",
    metavar="NAME",
    help="The workbook's sheet to import.  [default: the sheet with the required columns]",
)
@click.option(
    "--decimal-mark",
    type=click.Choice((".", ",")),
    help="The decimal mark, which decides how to read an ambiguous number such as 1,200.",
)
@click.option(
    "--date-order",
    type=click.Choice(("dmy", "mdy")),
    help="The order of day and month, which decides how to read an ambiguous date such as 01/02/2026.",
)
@click.option("--resume", type=FilePath(), metavar="POSITION",
              help="Save progress in this file, and resume from it if it exists.")  # fmt: skip
@click.option("--growing/--finished", default=None,
              help="Whether FILE is still being written. If so, an unterminated last row is left for the next run.",
              )  # fmt: skip
@click.option("--line-bytes-max", type=Integer(1, 2**32), metavar="BYTES", show_default=False,
              help="Maximum size of one row in FILE.  [default: 32 MiB, or 256 MiB for a set in NDJSON]")  # fmt: skip
@click.option("--dry-run", is_flag=True, help="Validate the entire file and write nothing.")
@identity_option
@bucket_option
@connection_options
def command(
    remote: Remote, file: Path | str, resume: Path | None, growing: bool | None, line_bytes_max: int | None,
    dry_run: bool, keys: Keys, bucket: str, repeated: str, **reading: Any,
) -> None:  # fmt: skip
    """Import from Redis or an NDJSON, CSV, xlsx or Parquet file.

    FILE has the layout that `crdtsync export` writes or, with --key-column, is any table with one row per key. It may
    be gzipped; - reads standard input. Counters are incremented by the values in the file, elements are added to sets,
    registers and flags are set, and ledgers get the movements that they lack. Other data is unchanged.
    docs/guide/import-export.md has examples.

    A file whose amounts have been added to counters is refused the second time, unless you pass --repeated. If that
    import was interrupted, the second one adds the remaining amounts.

    With --resume, rerunning an interrupted import with the same arguments continues exactly where it stopped: no line
    is skipped or applied twice. Every run must use the same node. Lines appended to FILE in the meantime are imported
    too. A last row without a line break may be incomplete, so it is skipped unless you pass --finished. Skipping it is
    an error unless you pass --growing.

    With redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE] as FILE, each key of that Redis replaces the node's key of its
    name. The node must run with --redis. The password may also be in REDISCLI_AUTH.
    """
    if isinstance(file, str):
        import_from_redis(
            remote, file, dry_run, {"resume", "growing", "line_bytes_max", "bucket", "repeated", *reading}
        )
        return
    from crdtsync.files.dump.checkpoint import exclusive_use
    from crdtsync.files.dump.importer import check
    from crdtsync.files.dump.source import Options, open_source

    hold_back = growing or (growing is None and resume is not None and reading["duplicates"] != "last")
    options = Options(**{name: value for name, value in reading.items() if value is not None}, hold_back=hold_back)
    if line_bytes_max:
        options = replace(options, row_max=line_bytes_max, line_max=line_bytes_max)
    if options.key_column is None and (options.types or options.skip_keyless or options.duplicates != "error"):
        raise click.UsageError("--type, --duplicates and --skip-keyless need --key-column.")
    with ExitStack() as stack:
        stack.enter_context(errors_with_file_name(file))
        stream = sys.stdin.buffer if str(file) == "-" else stack.enter_context(file.open("rb"))
        stream = stack.enter_context(whole_plaintext(stream, str(file), keys))
        if options.duplicates == "last" and not stream.seekable():
            raise click.UsageError("--duplicates last reads FILE twice, so it cannot be a pipe.")
        if resume is not None and not dry_run:
            stack.enter_context(exclusive_use(resume))
        source = stack.enter_context(open_source(stream, str(file), options))
        if not source.appendable and (growing or (resume is not None and not stream.seekable())):
            raise click.UsageError(
                "xlsx, Parquet, a Shopify export and --duplicates last need the complete file. They do not work with "
                "--growing, or with --resume from a pipe."
            )
        if dry_run:
            source.check()
            say(f"{check(lines_of(source)):,} objects are valid; nothing was written.")
        else:
            digest = reading_of(stream, source, options) if resume else ""
            run_import(remote, stream, source, resume, bucket, digest, repeated)
        for line in (
            *source.summary.lines(source.table.unit, "valid" if dry_run else "written"),
            *(f"Warning: {sentence}" for sentence in source.table.warnings()),
            *source.table.notes(),
        ):
            say(line)
        for row in source.summary.partial:
            report_partial_row(file, row, growing)


def import_from_redis(remote: Remote, url: str, dry_run: bool, file_options: set[str]) -> None:
    ctx = click.get_current_context()
    for option in ctx.command.params:
        if option.name in file_options and ctx.get_parameter_source(option.name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"{option.opts[0]} is for files. Each key of Redis keeps its name and database.")
    if find_spec("redis") is None:
        raise ExtraMissing("An import from Redis needs redis-py.", hint=install_advice("redis"))
    from crdtsync.cli import redis_import

    redis_import.run(remote, url, dry_run)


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


def run_import(
    remote: Remote, stream: BinaryIO, source: Source, resume: Path | None, bucket: str, reading: str, repeated: str
) -> None:  # fmt: skip
    """Import `source`, starting at the saved position if there is one."""
    from crdtsync.cli.progress import Progress
    from crdtsync.client.sync.connection import connection_of
    from crdtsync.files.dump.checkpoint import save
    from crdtsync.files.dump.importer import Importer
    from crdtsync.files.dump.receipts import AlreadyImported, are_deleted
    from crdtsync.files.dump.summary import Summary

    with remote.one_client() as client:
        position = start_position(resume, client.name, bucket, connection_of(client).batch_bytes_max, reading)
        source.check(position.mark)
        if position.id:
            take_over(client, position, resume)
        if resume is not None:
            save(resume, position)
            if position.line:
                say(f"Resuming after {source.table.unit} {position.line:,}, as recorded in {resume}.")
        total = stream.seek(0, os.SEEK_END) if stream.seekable() and source.table.plain else None
        with Progress("Importing", "Imported", total, position.end) as progress:
            save_position = (lambda at: save(resume, at)) if resume is not None else (lambda at: None)
            importer = partial(Importer, client, position, save_position, progress.update)
            try:
                importer(repeated).run(lines_of(source, position))
            except AlreadyImported:
                if not (stream.seekable() and are_deleted(client.bucket(bucket), source.lines(position.mark))):
                    raise
                source.summary = Summary()
                importer("deleted").run(lines_of(source, position))


def take_over(client: Client, position: ImportPosition, resume: Path | None) -> None:
    """Continue a position of 0.7.0 or earlier. Raises Misuse if its run wrote more than it recorded."""
    try:
        with client.bucket(position.bucket).batch(request_id=f"{position.id}-{position.batch}-0"):
            pass  # the node refuses an id under which it has applied other writes
    except BatchMisuse:
        raise Misuse(
            f"{resume} belongs to an import that an earlier release of crdtsync did not finish.",
            hint="Finish it with the command of that release, which knows which rows it has written.",
        ) from None
    position.id = ""


def reading_of(stream: BinaryIO, source: Source, options: Options) -> str:
    """A digest of what decides which objects the rows hold. A position means nothing with other objects."""
    if options.key_column is None and source.appendable:
        return ""
    policy = options.duplicates if options.duplicates in ("last", "merge") else ""
    digest = hashlib.sha256(repr((options.key_column, sorted(options.types), options.sheet, policy)).encode())
    if not source.appendable:
        stream.seek(0)
        while block := stream.read(2**20):
            digest.update(block)
    return digest.hexdigest()[:32]


def start_position(resume: Path | None, node: str, bucket: str, batch_bytes_max: int, reading: str) -> ImportPosition:
    """Return the saved position or a new one. Raises InvalidValue, or Misuse if it belongs to another import."""
    from crdtsync.files.dump.checkpoint import ImportPosition, load
    from crdtsync.files.dump.importer import BATCH_BYTES, BATCH_OBJECTS

    position = load(resume, ImportPosition) if resume is not None else None
    if position is None:
        batch_bytes = min(BATCH_BYTES, batch_bytes_max // 4)
        return ImportPosition(node, bucket, BATCH_OBJECTS, batch_bytes, reading=reading)
    if (position.node, position.bucket) != (node, bucket):
        raise Misuse(
            f"{resume} belongs to an import into bucket {position.bucket} of node {position.node}, "
            f"not bucket {bucket} of {node}.",
            hint="Only the original node knows which batches it has applied. Select it with --node.",
        )
    if reading and not position.reading:  # from release 0.1.0, whose tables had only registers: a repeat is harmless
        position.id, position.reading = "", reading
    if position.reading != reading:
        raise InvalidValue(
            f"{resume} belongs to an import of another file, or with other options.",
            hint="Pass the original file and options, or use another --resume file to start again.",
        )
    return position


def lines_of(source: Source, position: ImportPosition | None = None) -> Iterator[Line]:
    """Return the objects after `position`. Raises InvalidValue."""
    from crdtsync.files.dump.importer import reject_misplaced_deadlines, reject_repeated_mvregister

    after = position.mark if position else None
    return reject_repeated_mvregister(reject_misplaced_deadlines(source.lines(after), resumed=after is not None))
