"""What the hub's commands share: reaching the hub's state, options, and printing."""

from __future__ import annotations

import functools
import getpass
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, islice
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli.options import Decorator, Duration, Function, Instant, Integer, Remote, connection_options
from crdtsync.cli.output import FORMS, Printer, as_json, cell, print_csv, say, table
from crdtsync.daemon.escape import safe
from crdtsync.errors import Unreachable
from crdtsync.hub.kit.units import Seconds
from crdtsync.support.portable import host

if TYPE_CHECKING:
    from crdtsync.hub.store.state import State

Row = dict[str, Any]
CELL_MAX = 160  # characters of a table's cell
TABLE_ROWS = 50
BLANK = " "  # a cell that is left empty, not one without a value
TIMES = {"time", "received", "minute", "deadline", "closed", "last_sync", "started", "heartbeat"}


class Since(Instant):
    """A time, or a duration before now, as seconds since 1970."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return time.time() - Seconds.parse(value)
        except ValueError:
            pass
        try:
            return super().convert(value, param, ctx).timestamp()
        except click.BadParameter:
            self.fail(f"{value!r} is neither a duration, such as 2h, nor a time, such as 2026-01-31T09:30:00Z.")


since_option: Decorator = click.option(
    "--since",
    type=Since(),
    metavar="WHEN",
    help="Only from this time on. Give an age such as 30m, 2h or 7d, or a time such as 2026-01-31T09:30:00Z.",
)
limit_option: Decorator = click.option(
    "--limit",
    type=Integer(min=0),
    metavar="N",
    help=f"Maximum number of rows; 0 for all.  [default: {TABLE_ROWS} in a table, else all]",
)
list_output_option: Decorator = click.option(
    "--output", "-o", type=click.Choice((*FORMS, "csv")), default="table", envvar="CRDTSYNC_OUTPUT",
    help="A table, one JSON document, one JSON line per row, or CSV.  [env: CRDTSYNC_OUTPUT; default: table]",
)  # fmt: skip
partition_option: Decorator = click.option(
    "--partition", type=int, metavar="N", help="The partition to work on, if the entities are partitioned."
)
yes_option: Decorator = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")


def filter_option(name: str, text: str = "", choices: Sequence[str] = ()) -> Decorator:
    kind = click.Choice(choices) if choices else None
    return click.option(
        f"--{name}", type=kind, metavar=None if choices else name.upper(), help=text or f"Only this {name}."
    )


def patience_option(default: float) -> Decorator:
    return click.option(
        "--wait", type=Duration(min=0), default=default, metavar="SECONDS",
        help=f"How long to wait for the outcome. The request stays queued after that.  [default: {default:g}]",
    )  # fmt: skip


def with_whole_hub(function: Function, *, only_reads: bool = False) -> Function:
    """Adds the options that name a node. The command gets the hub's `State` and the form of the output.

    The buckets cannot be listed while a worker is down. A command that `only_reads` then takes the default one.
    """

    @functools.wraps(function)
    def command(remote: Remote, bucket: str | None, **given: Any) -> Any:
        from crdtsync.hub.operations.description import find, find_all

        with remote.client() as client:
            try:
                store = find(client, bucket)
            except Unreachable as error:
                if bucket is not None:
                    raise
                if not (only_reads and (found := find_all(client, "default"))):
                    raise Unreachable(error.message, hint="Name the hub's bucket with --bucket.") from None
                store = found[0]
            return function(store, remote.output, **given)

    bucket = click.option("--bucket", "-b", metavar="NAME", help="The hub's bucket, if the cluster has several hubs.")
    return connection_options(bucket(command))


def with_hub(function: Function) -> Function:
    """`with_whole_hub`, for a command that covers either the whole entities or one partition."""

    @functools.wraps(function)
    def command(store: State, output: str, partition: int | None, **given: Any) -> Any:
        return function(chosen_partition(store, partition), output, **given)

    return with_whole_hub(partition_option(command))


def chosen_partition(store: State, partition: int | None) -> State:
    """The state that `--partition` stands for. Without it, say what is left out."""
    from crdtsync.hub.operations.description import describe
    from crdtsync.hub.operations.partitions import partition_state

    if partition is not None:
        return partition_state(store, partition)
    if (hub := describe(store)).partitions:
        entities, last = ", ".join(hub.partitions), hub.partition_count - 1
        say(f"This leaves out {entities}. For those records, add --partition with a number from 0 to {last}.")
    return store


def given(filters: Row) -> Row:
    """The filters that were set."""
    return {name: value for name, value in filters.items() if value is not None}


def user() -> str:
    try:
        return getpass.getuser()
    except (ImportError, KeyError, OSError):  # as in a container whose user has no name
        return host.user()


def confirm(question: str) -> None:
    if not sys.stdin.isatty():
        raise click.UsageError("Cannot ask for confirmation without a terminal. Pass --yes.")
    click.confirm(safe(question), abort=True, err=True)


@contextmanager
def progress_bar() -> Iterator[Callable[[str, int, int | None], None]]:
    """A function of (label, records done, total or None) that draws a bar if standard error is a terminal."""
    if not sys.stderr.isatty():
        yield lambda label, done, total: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = TextColumn("{task.description}", markup=False), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn()
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task("Waiting", total=None)
        yield lambda label, done, total: bar.update(
            task, description=label, completed=done, total=total and max(done, total)
        )


def plural(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def moment(instant: str | None) -> str:
    """A time in ISO 8601, to the second."""
    return f"{instant[:19]}Z" if instant else "-"


def text_of(column: str, value: Any) -> str:
    """A value in a table."""
    if value == BLANK:
        return BLANK
    if column in TIMES:
        return moment(value)
    if column == "sides" and isinstance(value, list):
        value = ", ".join(f"{side['system']}: {as_json(side['value'])}" for side in value)
    elif column == "records" and isinstance(value, list):
        value = " ".join(value)
    return cell(value) or "-"


def lines_of(rows: Iterable[Row], columns: Sequence[str]) -> Iterable[str]:
    texts = [[text_of(column, row.get(column)) for column in columns] for row in rows]
    return table(
        [[text if len(text) <= CELL_MAX else text[: CELL_MAX - 3] + "..." for text in row] for row in texts], columns
    )


def details_of(row: Row, names: Sequence[str]) -> list[str]:
    """One line for each of a row's values that is set."""
    width = max(map(len, names))
    return [
        f"{name.replace('_', ' '):{width}}  {text_of(name, row[name])}" for name in names if row[name] not in (None, "")
    ]


def print_rows(output: str, rows: Iterable[Row], columns: Sequence[str], empty: str, limit: int | None = 0) -> None:
    """`columns` are those of the table; the other forms have everything."""
    remaining = iter(rows)
    limit = TABLE_ROWS if limit is None and output == "table" else limit
    some = islice(remaining, limit or None)
    if output == "csv":
        _print_csv(some, columns)
    elif output != "table":
        Printer(output).rows(some, columns)
    elif listed := list(some):
        click.echo("\n".join(lines_of(listed, columns)))
    else:
        say(empty)
    if next(remaining, None) is not None:
        say(f"These are the first {limit:,} rows. Pass --limit 0 for all.")


def _print_csv(rows: Iterable[Row], columns: Sequence[str]) -> None:
    remaining = iter(rows)
    first = next(remaining, None)
    if first is None:
        print_csv(columns, [])
    else:
        print_csv(first, ([row[name] for name in first] for row in chain([first], remaining)))
