"""`crdtsync hub history` and `undo`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli.commands.hub.common import (
    BLANK,
    TABLE_ROWS,
    Row,
    Since,
    confirm,
    filter_option,
    given,
    limit_option,
    lines_of,
    list_output_option,
    moment,
    patience_option,
    plural,
    print_rows,
    progress_bar,
    since_option,
    user,
    with_hub,
    yes_option,
)
from crdtsync.cli.options import Function, Integer, output_option
from crdtsync.cli.output import Printer, as_json, say
from crdtsync.daemon.escape import safe

if TYPE_CHECKING:
    from crdtsync.hub.operations.selection import Selection
    from crdtsync.hub.operations.undo import Plan
    from crdtsync.hub.store.state import State

VALUE_MAX = 40  # characters of a value in a table
HISTORY_COLUMNS = ("id", "time", "system", "record", "kind", "field", "old", "new", "transaction")
KEPT_COLUMNS = ("system", "table", "put_back", "rows", "examples")
PLAN_COLUMNS = ("record", "action", "field", "now", "after_the_undo")


def selection_options(function: Function) -> Function:
    options = (
        filter_option(
            "system", "Only changes made by this system. Use `store` for writes made through crdtsync's API."
        ),
        since_option,
        click.option(
            "--until", type=Since(), metavar="WHEN", help="Only up to this time. It takes the same forms as --since."
        ),
        filter_option("entity"),
        click.option("--field", "fields", multiple=True, metavar="FIELD", help="Only this field. It can be repeated."),
        filter_option("transaction", "Only the changes of this database transaction."),
        filter_option("correlation", "Only changes with this correlation id."),
    )
    for option in reversed(options):
        function = option(function)
    return function


def _selection(filters: Row) -> Selection:
    """An empty filter, as from an unset variable of a shell, must not select everything."""
    from crdtsync.hub.operations.selection import Selection

    if blank := [name for name, value in filters.items() if value == ""]:
        raise click.UsageError(f"The {blank[0]} is empty. Give one, or leave it out.")
    return Selection(**given(filters))


def _short(value: Any) -> str:
    text = as_json(value)
    return text if len(text) <= VALUE_MAX else text[: VALUE_MAX - 3] + "..."


@click.command("history")
@click.argument("key", metavar="[KEY]", required=False)
@selection_options
@limit_option
@with_hub
@list_output_option
def history(store: State, output: str, limit: int | None, **filters: Any) -> None:
    """List the changes of a record with their old and new values, newest first.

    KEY is ENTITY:KEY, such as product:A-1, or a key that only one entity has. Without KEY, the changes of all records
    are listed. The list also has the rows that the hub has overwritten or removed on its own initiative, each with the
    id under which the hub has saved it. `hub undo` accepts the ids in this list, and the same filters.
    """
    from crdtsync.hub.operations.history import history as read_history

    limit = TABLE_ROWS if limit is None and output == "table" else limit
    found = read_history(store, _selection(filters), limit=limit or 0)
    changes = found["changes"]
    if output == "table":
        columns = [name for name in HISTORY_COLUMNS if name != "record" or filters["key"] is None]
        print_rows(output, _history_lines(changes), columns, "The change log has no such changes.")
        for id, row in {row["correlation"]: row for row in changes if row["by"]}.items():
            say(f"{id} is by {row['by']}{': ' + row['reason'] if row['reason'] else '.'}")
    else:
        print_rows(output, changes, HISTORY_COLUMNS, "")
    if found["total"] > len(changes):
        say(f"These are the latest {len(changes):,} of {found['total']:,} changes. Pass --limit 0 for all.")
    if found["complete_since"]:
        say(f"The change log reaches back only to {moment(found['complete_since'])}. Earlier changes are missing.")


def _history_lines(changes: Iterable[Row]) -> Iterator[Row]:
    """One for each field of a change.  Only the first names the change."""
    for change in changes:
        head = change | {"record": f"{change['entity']}:{change['key']}"}
        if change["amount"] is not None:
            head["kind"] = f"{change['kind']} {change['amount']:+,}"
        if "cause" in change:
            cascade = sum(change["cascade"].values())
            head["kind"] = f"{change['kind']} ({change['cause']})"
            yield head | {"field": f"(with {plural(cascade, 'row')} of its cascade)" if cascade else None}
        elif change["other_key"]:
            old, new = change["other_key"], change["key"]
            old, new = (old, new) if change["kind"] == "rename" else (new, old)
            yield head | {"kind": "rename", "field": "(key)", "old": _short(old), "new": _short(new)}
        elif not change["fields"]:
            yield head | {"field": "(values not kept)" if change["fields"] is None else None}
        for field in change["fields"] or ():
            old = None if change["kind"] == "create" else _short(field["old"])
            new = None if change["kind"] == "delete" else _short(field["new"])
            yield head | {"field": field["field"], "old": old, "new": new}
            head = dict.fromkeys(HISTORY_COLUMNS, BLANK)


@click.command("undo")
@click.argument("change", metavar="[ID]", required=False)
@selection_options
@filter_option("key", "Only this record: ENTITY:KEY, or a key that only one entity has.")
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--reason", default="", metavar="TEXT", help="The reason for the undo, which is shown in the history.")
@click.option(
    "--by", metavar="NAME", help="The name to record as the author of the decision.  [default: your user name]"
)
@click.option(
    "--limit",
    type=Integer(min=0),
    default=20,
    metavar="N",
    help="How many lines of the plan to show; 0 for all.  [default: 20]",
)
@yes_option
@patience_option(300)
@with_hub
@output_option
def undo(
    store: State,
    output: str,
    dry_run: bool,
    reason: str,
    by: str | None,
    limit: int,
    yes: bool,
    wait: float,
    **filters: Any,
) -> int:
    """Revert one change, or all changes that match some filters, such as `--system erp --since 2h`.

    ID is the id of a change in `hub history`, or of an earlier undo. The command shows its plan, and asks you to
    confirm it. Fields get their old values, stock movements are reversed, deleted records are restored,
    and created records are deleted. Rows that the hub has deleted or overwritten are put back whole, together with the
    rows that foreign keys deleted or changed along with them. Whatever was edited since is left alone. So is a system
    that the hub only reads, which you have to correct yourself. The exit code is 3 if the hub has not finished in time.
    """
    from crdtsync.hub.operations import undo as operations

    selection = _selection(filters)
    if not selection.is_bounded:
        raise click.UsageError("Give the ID of a change, --since, --transaction or --correlation.")
    with operations.plan(store, selection) as plan:
        preview = plan.preview(limit)
        if output == "table":
            click.echo("\n".join(_plan_lines(preview)))
        outcome = None
        if not (dry_run or plan.is_empty):
            if not yes:
                confirm("Undo this?" if output == "table" else f"{_totals(preview)}. Undo this?")
            outcome = _execute(store, plan, by or user(), reason, wait)
    Printer(output).one({"plan": preview, "undo": outcome}, _outcome_lines(outcome, limit) if outcome else ())
    return 3 if outcome and outcome["status"] != "done" else 0


def _execute(store: State, plan: Plan, by: str, reason: str, wait: float) -> Row:
    from crdtsync.hub.operations.undo import execute

    with progress_bar() as show:
        return execute(
            store,
            plan,
            by=by,
            reason=reason,
            wait=wait,
            progress=lambda status: show("Undoing", status["parts_done"], status["parts"]),
        )


def _totals(counts: Row) -> str:
    """Return the summary of what a plan would change, or an undo has changed."""
    rows = sum(each["rows"] for each in counts["kept"]) if "kept" in counts else counts["put_back"] + counts["cascaded"]
    return ", ".join(filter(None, [_record_totals(counts), f"{plural(rows, 'row')} put back" if rows else ""]))


def _record_totals(counts: Row) -> str:
    parts = {
        "fields": f"{plural(counts['fields'], 'field')} reverted",
        "movements": f"{plural(counts['movements'], 'movement')} reversed",
        "restored": f"{plural(counts['restored'], 'record')} restored",
        "deleted": f"{plural(counts['deleted'], 'record')} DELETED",
    }
    return ", ".join(text for name, text in parts.items() if counts[name])


def _plan_lines(plan: Row) -> Iterator[str]:
    if not plan["changes"]:
        yield "The change log has no such changes."
    for rows, columns in ((plan["steps"], PLAN_COLUMNS), (plan["left_alone"], ("record", "field", "left_alone"))):
        if rows:
            yield from chain(lines_of(map(_plan_cells, rows), columns), [""])
    if plan["kept"]:
        yield from chain(lines_of(map(_kept_cells, plan["kept"]), KEPT_COLUMNS), [""])
    if plan["truncated"]:
        yield "These are the first lines. Pass --limit 0 for all."
    if plan["changes"]:
        totals = _totals(plan)
        yield f"{plural(plan['changes'], 'change')} selected. " + (f"Plan: {totals}." if totals else "Nothing to undo.")
    if plan["skipped"]:
        yield safe(f"Left alone: {'; '.join(f'{count:,} {reason}' for reason, count in plan['reasons'].items())}.")
    yield from map(safe, plan["notes"])


def _plan_cells(line: Row) -> Row:
    cells = line | {"record": f"{line['entity']}:{line['key']}", "left_alone": line["reason"]}
    if line["action"] == "revert":
        cells |= {"now": _short(line["old"]), "after_the_undo": _short(line["new"])}
    elif line["action"] == "move":
        cells["action"] = f"move {line['amount']:+,}"
    return cells


def _kept_cells(effect: Row) -> Row:
    kind = "cascade" if effect["is_cascade"] else "deleted" if effect["action"] == "create" else "overwritten"
    return effect | {"put_back": kind, "rows": f"{effect['rows']:,}", "examples": ", ".join(effect["examples"])}


def _outcome_lines(outcome: Row, limit: int) -> Iterator[str]:
    if outcome["status"] == "done":
        delivery = " The flows deliver that now." if outcome["parts"] else ""
        yield f"Done: {_totals(outcome) or 'nothing changed'}.{delivery}"
        if outcome["rows_wait"]:
            yield "Kept rows follow once their flows have created the records. The hub's log reports on them."
    else:
        yield f"{outcome['id']} is queued, and the hub has not finished it yet. See: crdtsync hub status"
    if outcome["skipped"]:
        yield f"Left alone since the plan was made: {outcome['skipped']:,}."
        rows = map(_plan_cells, islice(outcome["left_alone"], limit or None))
        yield from lines_of(rows, ("record", "field", "left_alone"))
    if _record_totals(outcome) or outcome["parts_done"] < outcome["parts"]:
        yield f"To take it back: crdtsync hub undo {outcome['id']}"
