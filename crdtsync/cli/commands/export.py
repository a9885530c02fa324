"""`crdtsync export [PREFIX]`: exports objects from a node to a file."""

from __future__ import annotations

import os
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

import click

from crdtsync.cli.options import FilePath, Remote, after_option, bucket_option, connection_options
from crdtsync.cli.output import say

if TYPE_CHECKING:
    from crdtsync.files.dump.checkpoint import ExportPosition


class FileFormat(click.Choice):  # type: ignore[type-arg]  # older releases of click are not generic here
    """The file format. Its error mentions --to, because in many other tools `-o` names the output file."""

    def __init__(self) -> None:
        super().__init__(("ndjson", "csv"))

    def get_invalid_choice_message(self, value: Any, ctx: click.Context | None) -> str:
        return f"{super().get_invalid_choice_message(value, ctx)} To name the output file, use --to FILE."


@click.command("export")
@click.argument("prefix", default="")
@click.option("--to", type=click.Path(dir_okay=False, allow_dash=True, path_type=Path), default="-", metavar="FILE",
              help="Output file. It must not exist yet.  [default: standard output]")  # fmt: skip
@click.option("--format", "--output", "-o", "form", type=FileFormat(),
              help="File format.  [default: csv if FILE ends in .csv, otherwise ndjson]")  # fmt: skip
@click.option("--resume", type=FilePath(), metavar="POSITION",
              help="Save progress in this file, and resume from it if it exists.")  # fmt: skip
@click.option("--force", is_flag=True, help="Overwrite FILE if it exists.")
@bucket_option
@after_option
@connection_options
def command(
    remote: Remote, prefix: str, to: Path, form: str | None, resume: Path | None, force: bool, bucket: str,
    after: str | None,
) -> None:  # fmt: skip
    """Export objects to an NDJSON or CSV file.

    Writes the objects whose key starts with PREFIX, in key order, one per line. A map is written field by field. NDJSON
    preserves every type and value exactly; CSV cannot represent nested maps. Each object is read consistently, but
    writes made during the export may or may not be included. docs/reference/data-format.md describes both formats.

    FILE appears only when the export is complete; until then the output is in a temporary file next to it. With
    --resume that file is FILE.partial, and rerunning an interrupted export with the same arguments continues it.
    """
    from crdtsync.cli.progress import Progress
    from crdtsync.files.dump.checkpoint import ExportPosition, exclusive_use, load, save
    from crdtsync.files.dump.export_file import is_stream, partial_of, resume_export, write_export
    from crdtsync.files.dump.exporter import export

    streaming = str(to) == "-" or (force and is_stream(to))
    if resume is not None and streaming:
        raise click.UsageError("--resume needs --to FILE.")
    kind = form or ("csv" if to.suffix.lower() == ".csv" else "ndjson")
    with ExitStack() as stack:
        if resume is not None:
            stack.enter_context(exclusive_use(resume))
            stack.enter_context(exclusive_use(partial_of(to)))  # two position files could refer to the same output file
        saved = load(resume, ExportPosition) if resume is not None else None
        position = saved or ExportPosition(prefix=prefix, bucket=bucket, format=kind)
        check(position, (prefix, bucket, kind), to, streaming or force or position.done)
        client = stack.enter_context(remote.client())
        within = remote.bucket(client, bucket, after)
        if saved is not None:
            say(f"Resuming after {saved.objects:,} objects, as recorded in {resume}.")
        progress = stack.enter_context(Progress("Exporting", "Exported", None))
        save_position = None if resume is None else (lambda at: save(resume, at))

        def write(file: BinaryIO) -> None:
            if beside := export(within, file, position, save_position, progress.update):
                say(f'Objects marked "beside" (their field also holds another type; import skips them): {beside:,}.')

        if str(to) == "-":
            write(sys.stdout.buffer)
        elif streaming:
            with to.open("wb") as file:
                write(file)
        elif save_position is None:
            write_export(to, force, write)
        else:
            resume_export(to, force, position, saved is not None, save_position, write)
        if resume is not None:
            resume.unlink(missing_ok=True)


def check(position: ExportPosition, wanted: tuple[str, str, str], to: Path, may_exist: bool) -> None:
    """Refuse to overwrite a file or to resume a different export. Raises Misuse or FileThere."""
    from crdtsync.errors import FileThere, Misuse

    if (position.prefix, position.bucket, position.format) != wanted:
        raise Misuse(
            f"The --resume file belongs to an export of {position.prefix!r} from bucket {position.bucket} "
            f"as {position.format}.",
            hint="Pass the same arguments, or another --resume file.",
        )
    if not may_exist and os.path.lexists(to):  # a dangling symlink counts too: never write through it
        raise FileThere(f"{to} already exists.", hint="Choose another file, or overwrite it with --force.")
