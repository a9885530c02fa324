"""`crdtsync sql [QUERY]`: runs SQL queries, from the command line, from standard input or at a prompt."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, time
from decimal import Decimal
from typing import TYPE_CHECKING, Any
from uuid import UUID

import click

from crdtsync.cli.options import Remote, after_option, bucket_option, connection_options, json_option
from crdtsync.cli.output import FORMS, Printer, cell, print_csv, say, table
from crdtsync.errors import CrdtsyncError, QueryError

if TYPE_CHECKING:
    from crdtsync.client.sync.bucket import RemoteBucket
    from crdtsync.query.results import Rows

CELL_MAX = 160  # characters of a table's cell
WELCOME = (
    "End a query with `;`. Try `show tables;` and `describe TABLE;`. "
    "`.index TABLE FIELD ...` and `.unindex` manage indexes, and ^D or `.quit` exits."
)
# The text before the first `;` that is outside quotes and comments.
STATEMENT = re.compile(r"""(?:'[^']*'|"[^"]*"|`[^`]*`|--[^\n]*|/\*.*?\*/|/(?!\*)|[^;'"`/])*+;""", re.DOTALL)
BLANK = re.compile(r"(?:[\s;]|--[^\n]*|/\*.*?\*/)*+", re.DOTALL)


@click.command("sql")
@click.argument("query", required=False)
@click.argument("parameters", nargs=-1)
@click.option("--live", is_flag=True, help="Print the result again whenever it changes, until ^C.")
@json_option
@click.option(
    "--output",
    "-o",
    type=click.Choice((*FORMS, "csv")),
    default="table",
    envvar="CRDTSYNC_OUTPUT",
    help="A table, one JSON document, one JSON line per row, or CSV.  [env: CRDTSYNC_OUTPUT; default: table]",
)
@bucket_option
@after_option
@connection_options
def command(
    remote: Remote, query: str | None, parameters: tuple[str, ...], live: bool, as_json: bool, bucket: str,
    after: str | None,
) -> int:  # fmt: skip
    """Run SQL queries.

    The table `product` is the keys that start with "product:". PARAMETERS are the values for the `?` in QUERY; they are
    text unless --json is given. Without QUERY, queries that end with `;` are read from standard input, at a prompt if
    that is a terminal. `.index TABLE FIELD ...` in place of a query creates an index, and `.unindex` removes one.
    `show tables` lists the tables, and `describe TABLE` the columns of one.
    """
    from crdtsync.rows import jsonform

    if live and query is None:
        raise click.UsageError("--live needs a QUERY.")
    values = [jsonform.loads(each) for each in parameters] if as_json else list(parameters)
    with remote.client() as client:
        shell = Shell(remote.bucket(client, bucket, after), remote.output)
        if query is not None:
            return shell.run(query, values, live)
        if sys.stdin.isatty():
            return shell.prompt()
        return shell.script(_lines_of_stdin())


def _lines_of_stdin() -> Iterator[str]:
    for number, line in enumerate(sys.stdin.buffer, 1):
        try:
            yield line.decode("utf-8-sig").rstrip("\r\n")
        except UnicodeDecodeError:
            raise click.UsageError(f"Line {number} of standard input is not UTF-8.") from None


def _lines_of_prompt(pending: list[str]) -> Iterator[str]:
    with suppress(EOFError):
        while True:
            yield input("...> " if pending else "sql> ")


def statements(lines: Iterator[str], pending: list[str]) -> Iterator[str]:
    """Yield the queries and the commands in lines of input. `pending` holds the lines of one that is unfinished."""
    for line in lines:
        if not pending and line.lstrip().startswith("."):
            yield line
            continue
        text = "\n".join([*pending, line])
        while (match := STATEMENT.match(text)) is not None:
            if not BLANK.fullmatch(match[0]):
                yield match[0].strip()
            text = text[match.end() :]
        pending[:] = [] if BLANK.fullmatch(text) else [text]
    yield from pending


class Shell:
    """Runs queries on one bucket, and prints their results."""

    def __init__(self, bucket: RemoteBucket, output: str) -> None:
        self._bucket, self._output = bucket, output

    def prompt(self) -> int:
        """Run what the user types. An error or ^C ends only the query."""
        with suppress(ImportError):
            import readline  # noqa: F401 - gives `input` line editing and a history

        say(WELCOME)
        while True:
            pending: list[str] = []
            try:
                for text in statements(_lines_of_prompt(pending), pending):
                    if text.strip(" ;") in (".quit", ".exit"):
                        break
                    self.run(text, [])
                return 0
            except KeyboardInterrupt:
                say()
            except CrdtsyncError as error:
                _print_error(error)

    def script(self, lines: Iterator[str]) -> int:
        """Run queries until one fails."""
        for text in statements(lines, []):
            if status := self.run(text, []):
                return status
        return 0

    def run(self, text: str, parameters: list[Any], live: bool = False) -> int:
        """Run one query or command, and return the exit code."""
        try:
            if text.lstrip().startswith("."):
                self._command(*text.strip("; \n").split())
            elif live:
                for rows in self._bucket.live(text, parameters):
                    self._print(rows)
                    sys.stdout.flush()
            else:
                self._print(self._bucket.sql(text, parameters))
        except QueryError as error:
            _print_error(error)
            if error.place is not None:
                line, column = error.place
                shown = text.split("\n")[line - 1].replace("\t", " ")
                skip = max(0, column - 60)
                say(f"  {shown[skip : skip + 100]}")
                say(f"  {' ' * (column - 1 - skip)}^")
            return error.exit_code
        return 0

    def _command(self, name: str, *arguments: str) -> None:
        if name not in (".index", ".unindex") or len(arguments) < 2:
            raise QueryError(f"{' '.join((name, *arguments))!r} is not a command.", hint=WELCOME)
        self._bucket.index(*arguments, drop=name == ".unindex")

    def _print(self, rows: Rows) -> None:
        from crdtsync.rows import jsonform

        if self._output == "csv":
            print_csv(rows.columns, ([_readable(value) for value in row.values()] for row in rows))
        elif self._output != "table":
            plain = ({name: jsonform.encode(value) for name, value in row.items()} for row in rows)
            Printer(self._output).rows(plain, rows.columns)
        elif rows or not (rows.warnings and sys.stdout.isatty()):  # for a misspelt table, the warning says all
            texts = [[_shortened(cell(_readable(value))) for value in row.values()] for row in rows]
            click.echo("\n".join(table(texts, rows.columns, headings_as_given=True)))
            say(f"{len(rows):,} row{'' if len(rows) == 1 else 's'}")
        for warning in rows.warnings:
            say(f"Warning: {warning}")


def _readable(value: Any) -> Any:
    """Return a value as people and spreadsheets read it: text without a tag where there is one, else the JSON form."""
    from crdtsync.rows import jsonform

    if isinstance(value, Decimal) and -100 < value.adjusted() < 100:
        return f"{value:f}"
    return str(value) if isinstance(value, date | time | UUID | Decimal) else jsonform.encode(value)


def _shortened(text: str) -> str:
    return text if len(text) <= CELL_MAX else text[: CELL_MAX - 3] + "..."


def _print_error(error: CrdtsyncError) -> None:
    from crdtsync.cli.main import print_error

    print_error(error.message, error.hint)
