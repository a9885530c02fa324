"""`crdtsync hub conflicts`: the queue of conflicts that wait for a person, and the log of the others."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli.commands.hub.common import (
    Row,
    details_of,
    filter_option,
    given,
    limit_option,
    lines_of,
    list_output_option,
    partition_option,
    patience_option,
    print_rows,
    since_option,
    user,
    with_hub,
    with_whole_hub,
)
from crdtsync.cli.commands.hub.effects import effect_lines
from crdtsync.cli.commands.hub.views import COLUMNS
from crdtsync.cli.hub_file import load_hub_file
from crdtsync.cli.options import FilePath, json_option, output_option
from crdtsync.cli.output import Printer, as_json, say, table
from crdtsync.daemon.escape import safe

if TYPE_CHECKING:
    from crdtsync.hub.store.state import State

QUEUE = ("id", "priority", "deadline", "level", "kind", "entity", "key", "field", "sides")
REMEMBERED = ("flow", "kind", "effect", "by", "time", "reason", "conflict")
DETAILS = (
    "id", "status", "kind", "flow", "partition", "cause", "entity", "key", "field", "policy", "value", "winner", "time",
    "priority", "deadline", "level", "closed", "by", "reason", "correlation",
)  # fmt: skip


@click.group("conflicts")
def conflicts() -> None:
    """List, show and resolve conflicts."""


@conflicts.command("list")
@filter_option("status", "Which conflicts to list.  [default: open]", ("open", "merged", "resolved", "lapsed", "all"))
@filter_option("entity")
@filter_option("key")
@filter_option("system", "Only conflicts in which this system is one of the sides.")
@since_option
@limit_option
@with_hub
@list_output_option
def list_(store: State, output: str, status: str | None, limit: int | None, **filters: Any) -> None:
    """List the open conflicts, by priority and then by deadline.

    With --status, you can list closed conflicts too. A conflict is `merged` if a merge policy has decided it,
    `resolved` if a person has decided it, and `lapsed` if a later change has made a decision unnecessary.

    If entities are partitioned, each partition has its own conflicts. Use --partition to list them. Without that
    option, a partition's conflict is listed only if it is open and concerns a whole flow.
    """
    from crdtsync.hub.operations.views import conflicts_of_hub, incident

    status = status or "open"
    rows = conflicts_of_hub(store, status="" if status == "all" else status, **given(filters))
    if output == "table":
        rows = map(_summarised, rows)
    if status == "open":
        print_rows(output, rows, QUEUE, "There are no open conflicts. --status all lists the closed ones.", limit)
        if output == "table" and (whole := incident(store)):
            say()
            say(f"{len(whole['parts']):,} conflicts come from a gap or a restore, and one answer can settle them.")
            say(f"See: crdtsync hub conflicts show {whole['id']}")
    else:
        print_rows(output, rows, COLUMNS["conflict_log"], "There are no such conflicts.", limit)


def _summarised(row: Row) -> Row:
    """In a table, a conflict about a whole flow has its cause in place of the sides' values."""
    place = f", partition {row['partition']}" if "partition" in row else ""
    return row | {"key": f"(flow {row['flow']}{place})", "sides": row["cause"]} if row["flow"] else row


def _state_of(store: State, partition: int | None) -> State:
    """A conflict is found by its id in any partition, so `--partition` is optional."""
    from crdtsync.hub.operations.partitions import partition_state

    return store if partition is None else partition_state(store, partition)


@conflicts.command("show")
@click.argument("id")
@partition_option
@with_whole_hub
@output_option
def show(store: State, output: str, id: str, partition: int | None) -> None:
    """Show the details of a conflict.

    For a conflict about a field, it shows each system's value. For a conflict about a whole flow, it shows the rows
    that are held back, and what each answer would do.
    """
    from crdtsync.hub.operations.views import find_conflict

    row = find_conflict(_state_of(store, partition), id)
    lines = _flow_conflict_lines(row) if row["flow"] or "parts" in row else _field_conflict_lines(row)
    Printer(output).one(row, [*lines, *_result_lines(row)])
    if output == "table" and row["status"] == "open":
        choice = "--value COUNT" if row["kind"] == "negative" else "(--side SIDE | --value VALUE)"
        choice = "--side SIDE" if row["flow"] or row["kind"] in ("creation", "incident", "held") else choice
        choice = f"--side {row['sides'][0]['system']}" if row["flow"] and len(row["sides"]) == 1 else choice
        say()
        say(f"To settle it: crdtsync hub conflicts resolve {id} {choice} --reason TEXT")
        if row["kind"] == "start":
            say("With --all, that side is chosen in every row in which this counter differed.")
        if "first_level" in row:
            say("With --all, that side is chosen for all records whose first levels differ.")
        if row["kind"] == "repeat":
            say("With --all, that side is chosen in all such conflicts about this column. A --value is the true total.")
            if row["always"]:
                say(f"With --side both --always: {row['always']}")
        if row["kind"] == "unexplained":
            say("A --value is a count made now: the level becomes exactly that, and only later movements change it.")


def _result_lines(row: Row) -> Iterator[str]:
    """Yield for each answer what the systems have now, and what they will have."""
    for side in (side for side in row["sides"] if side.get("results") and row["status"] == "open"):
        cells = []
        for each in side["results"]:
            now = ", ".join(f"{system} {as_json(value)}" for system, value in each["now"].items())
            cells.append([each["record"], each["field"] or "(the row)", now, as_json(each["value"])])
        yield from ("", safe(f"With --side {side['system']}:"), *table(cells, ("record", "field", "now", "afterwards")))
        if side.get("more"):
            yield f"Further results that are not listed: {side['more']:,}."


def _field_conflict_lines(row: Row) -> list[str]:
    sides = [side | {"side": side["system"], "value": as_json(side["value"])} for side in row["sides"]]
    return [*details_of({"partition": None} | row, DETAILS), "", *lines_of(sides, ("side", "time", "value"))]


def _flow_conflict_lines(row: Row) -> Iterator[str]:
    """What has happened, the rows that wait, and the answers.  No sentence is cut short, as it would be in a table."""
    from crdtsync.hub.operations import actions

    hidden = dict.fromkeys(["cause", "policy", "value", *(["reason"] if row["reason"] == row["cause"] else [])])
    yield from details_of({"partition": None} | row | hidden, DETAILS)
    yield from ("", safe(row["cause"]))
    if row["why"]:
        yield safe(f"Why the hub asks: {row['why']}")
    if row["effects"]:
        yield from ("", *effect_lines(row["effects"]))
    answers = {f"--side {side['system']}": side["value"] for side in row["sides"]}
    if row["always"]:
        answers |= {f"--side {side} --always": row["always"] for side in actions.lasting_sides(row)}
    chosen = f"--side {row['winner']}" + " --always" * row["is_always"]
    cells = [[answer, text + " (chosen)" * (answer == chosen)] for answer, text in answers.items()]
    yield from ("", *table(cells, ("answer", "effect")))


@conflicts.command("resolve")
@click.argument("id")
@click.option("--side", metavar="SYSTEM", help="Take this system's value.")
@click.option(
    "--value",
    metavar="VALUE",
    help="Take this value. For a ledger (a stock level), the value is recorded as a stock-take.",
)
@json_option
@click.option(
    "--always",
    is_flag=True,
    help="Give the same answer automatically in later cases. `hub conflicts show` says whether the conflict allows "
    "this.",
)
@click.option(
    "--all",
    "for_all",
    is_flag=True,
    help="For a conflict of the kind `manual` or `copies`, or one about a counter column or first stock levels: "
    "choose the same side in all conflicts of this kind about that column.",
)
@click.option(
    "--reason",
    required=True,
    metavar="TEXT",
    help="The reason for your decision, which is recorded in the conflict log.",
)
@click.option(
    "--by", metavar="NAME", help="The name to record as the author of the decision.  [default: your user name]"
)
@click.option(
    "--hub",
    "file",
    type=FilePath(),
    metavar="FILE",
    help="The hub file. It is needed if --value is personal data, because it has the encryption key.",
)
@patience_option(10)
@partition_option
@with_whole_hub
@output_option
def resolve(
    store: State, output: str, id: str, side: str | None, value: str | None, as_json: bool, reason: str, by: str | None,
    file: Path | None, wait: float, always: bool, for_all: bool, partition: int | None,
) -> int:  # fmt: skip
    """Resolve a conflict by choosing one system's value, or by giving a value of your own.

    The value then goes to every system. A conflict about a whole flow, such as one about many deletions, can be
    resolved only with --side. `hub conflicts show` says what each side does. The exit code is 3 if the hub has not
    applied the decision in time.
    """
    from crdtsync.hub.kit import jsontext
    from crdtsync.hub.operations import actions
    from crdtsync.hub.store.pii import Cipher

    if (side is None) == (value is None):
        raise click.UsageError("Give either --side or --value.")
    store = _state_of(store, partition)
    if for_all:
        if side is None or always:
            raise click.UsageError("--all goes with --side, and with neither --value nor --always.")
        return _resolve_all(store, output, id, side=side, by=by or user(), reason=reason, wait=wait)
    choice: Row = {"side": side}
    if value is not None:
        try:
            choice = {"value": jsontext.loads(value) if as_json else actions.value_from_text(store, id, value)}
        except ValueError as error:
            raise click.UsageError(f"--value is not JSON: {error}.") from None
    cipher = Cipher.of(load_hub_file(file)) if file else None
    row = actions.resolve(store, id, by=by or user(), reason=reason, cipher=cipher, wait=wait, always=always, **choice)
    Printer(output).one(row, [_outcome(row)])
    return 3 if row["status"] == "open" else 0


def _resolve_all(store: State, output: str, id: str, **answer: Any) -> int:
    from crdtsync.hub.operations.start_answers import resolve_all

    done = resolve_all(store, id, **answer)
    outcome = "are resolved" if done.is_applied else "have an answer which the hub has yet to apply"
    lines = [safe(f"Conflicts about {done.entity}.{done.field} that {outcome}: {done.answered:,}.")]
    lines += [f"Conflicts that lack this side, and stay open: {done.left:,}."] if done.left else []
    Printer(output).one(done._asdict(), lines)
    return 0 if done.is_applied else 3


@conflicts.command("remembered")
@with_whole_hub
@list_output_option
def list_remembered(store: State, output: str) -> None:
    """List the answers that were given with --always. Each applies to one flow and one kind of event."""
    from crdtsync.hub.operations.remembered import remembered_answers

    rows = remembered_answers(store)
    if output != "table" or not rows:
        print_rows(output, rows, REMEMBERED, "The hub remembers no answer.")
        return
    for row in rows:
        place = f", partition {row['partition']}" if "partition" in row else ""
        say(safe(f"{row['flow']} {row['kind']}{place}: {row['effect']}"))
        if row["by"]:
            say(safe(f"  {row['by']}, {row['time']}: {row['reason']}"))
    say()
    say("To be asked again: crdtsync hub conflicts withdraw FLOW KIND")


@conflicts.command("withdraw")
@click.argument("flow")
@click.argument("kind", required=False, default="")
@with_whole_hub
@output_option
def withdraw(store: State, output: str, flow: str, kind: str) -> None:
    """Withdraw an answer that was given with --always, so that the hub asks again.

    Without KIND, it withdraws all remembered answers for the flow.
    """
    from crdtsync.hub.operations import remembered

    kinds = list(dict.fromkeys(row["kind"] for row in remembered.withdraw(store, flow, kind)))
    Printer(output).one({"flow": flow, "kinds": kinds}, [safe(f"Withdrawn for {flow}: {', '.join(kinds)}.")])


def _outcome(row: Row) -> str:
    if row["status"] == "open":
        return "The resolution is queued, and no hub has applied it yet. See: crdtsync hub status"
    if row["kind"] == "incident":
        return safe(f"Resolved {row['id']} with the side {row['winner']}: {row['value']}")
    if row["kind"] == "counter":
        return safe(f"Resolved {row['id']} for {row['entity']}.{row['field']}: {row['value']}")
    if row["flow"]:
        return safe(
            f"Resolved {row['id']} for {row['flow']}: {row['value']} {row['always'] * row['is_always']}".strip()
        )
    if row["kind"] == "held":
        return safe(f"Resolved {row['id']}: {row['entity']}:{row['key']} follows {row['winner']}.")
    if row["kind"] == "creation":
        return safe(f"Resolved {row['id']} for {row['entity']}:{row['key']}. {row['value']}")
    if row["kind"] in ("unexplained", "start"):
        return safe(f"Resolved {row['id']}. For the present level, see: crdtsync hub why {row['entity']}:{row['key']}")
    return safe(f"Resolved {row['id']}: {row['field']} of {row['entity']}:{row['key']} is {as_json(row['value'])}.")
