"""`crdtsync hub why`, `reconcile` and `forget`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from crdtsync.cli.commands.hub.common import (
    Row,
    chosen_partition,
    confirm,
    filter_option,
    lines_of,
    list_output_option,
    moment,
    partition_option,
    patience_option,
    plural,
    print_rows,
    progress_bar,
    with_whole_hub,
    yes_option,
)
from crdtsync.cli.hub_file import load_hub_file
from crdtsync.cli.options import FilePath, Integer, Remote, connection_options, output_option
from crdtsync.cli.output import Printer, as_json, say
from crdtsync.daemon.escape import safe

if TYPE_CHECKING:
    from crdtsync.hub.store.state import State


@click.command("why")
@click.argument("key", metavar="KEY")
@with_whole_hub
@output_option
def why(store: State, output: str, key: str) -> None:
    """Explain where each value of a record came from.

    It shows each field's value, source, time and policy, and the values that lost.
    KEY is ENTITY:KEY, such as product:A-1, or a key that only one entity has.
    """
    from crdtsync.hub.operations.why import why as explain

    found = explain(store, key)
    Printer(output).one(found, _why_lines(found))


def _why_lines(found: Row) -> Iterator[str]:
    name = f"{found['entity']}:{found['key']}"
    if found["state"] == "exists":
        yield safe(f"{name} last changed at {moment(found['changed'])} (correlation id {found['correlation']}).")
    else:
        yield safe(f"{name} was {found['state']} by {found['source']} at {moment(found['time'])}.")
    rows = []
    for field in found["fields"]:
        rows.append(_edit(field) | {"field": field["field"], "policy": field["policy"]})
        for other in field["others"]:
            outcome = "replaced" if other.get("replaced") else other["outcome"]
            rows.append(_edit(other) | {"field": f"  {outcome}", "policy": " "})
    if rows:
        yield ""
        yield from (line.rstrip() for line in lines_of(rows, ("field", "value", "source", "edited", "policy")))
    if sources := found.get("derived_from"):
        yield from ("", "It is derived from:")
        for each in sources:
            keys = ", ".join(each["keys"]) + (", and more" if each["more"] else "")
            yield safe(f"  {each['entity']}: {each['error'] or keys or 'no record'}")
    if notes := [safe(f"{field['field']}: {field['note']}") for field in found["fields"] if field["note"]]:
        yield from ("", *notes)
    if found["withheld"]:
        yield ""
        for each in found["withheld"]:
            what = each["source"] or ", ".join(each["fields"]) or "the record"
            yield safe(f"Withheld from {each['system']}: {what}. {each['reason']}")
    if found["systems"]:
        yield ""
        yield from lines_of(found["systems"], ("system", "flow", "status", "last_sync"))


def _edit(row: Row) -> Row:
    edited = moment(row["time"]) if row["time"] else "before the backfill"
    return {"value": as_json(row["value"]), "source": row["source"], "edited": edited}


@click.command("reconcile")
@click.argument("file", type=FilePath(), metavar="FILE")
@click.argument("names", nargs=-1, metavar="[SYSTEM [OTHER]]")
@filter_option("entity")
@click.option(
    "--fix",
    is_flag=True,
    help="Have the hub apply the changes that it has missed, and write the records that a system lacks.",
)
@click.option(
    "--max-deletes", type=Integer(min=0), default=100, metavar="N",
    help="With --fix: if a flow has missed more deletions than this, apply none of them.  [default: 100]",
)  # fmt: skip
@click.option(
    "--limit",
    type=Integer(min=0),
    default=20,
    metavar="N",
    help="Differences to list for each flow; 0 for all.  [default: 20]",
)
@partition_option
@connection_options
@list_output_option
def reconcile(
    remote: Remote,
    file: Path,
    names: tuple[str, ...],
    entity: str | None,
    fix: bool,
    max_deletes: int,
    limit: int,
    partition: int | None,
) -> int:
    """Compare systems with the hub's records, or two systems with each other.

    It reads every record of SYSTEM, and reports missing, extra and differing records. SYSTEM can also be a flow.
    Without SYSTEM, it reads all systems that can list their records. A derived entity is compared with its query. The
    exit code is 1 if the comparison is incomplete, or if it finds differences for which --fix has not queued a repair.
    The exit code ignores the differences that verification ignores, such as rows that others have added to a target.
    """
    from crdtsync.hub.operations.description import find
    from crdtsync.hub.operations.reconcile import Reconciler

    if len(names) > 2:
        raise click.UsageError("Name one system to compare it with the store, or two to compare them with each other.")
    config = load_hub_file(file)
    with remote.client() as client, progress_bar() as show:
        store = chosen_partition(find(client, config.hub.bucket), partition)
        reconciler = Reconciler(store, config, entity=entity or "", limit=limit, progress=show)
        results = reconciler.between(*names) if len(names) == 2 else []
        decisive = results
        if fix or not results:
            decisive = [row for name in names or [""] for row in reconciler.with_store(name, fix, max_deletes)]
            results = results + decisive
    if remote.output == "csv":
        rows = [{"flow": r["flow"], "against": r["against"], **row} for r in results for row in r["differences"]]
        print_rows("csv", rows, ("flow", "against", "key", "kind", "field", "found", "expected"), "")
    elif remote.output != "table":
        Printer(remote.output).rows(results, ())
    for result in results:
        if remote.output == "table":
            click.echo("\n".join(_reconcile_lines(result)))
        elif result["error"] or result["skipped"]:
            say(f"{result['flow']}: {result['error'] or result['skipped']}")
    unsettled = any(row["error"] or row["queued"] + row["tolerated"] < row["different"] for row in decisive)
    return int(unsettled or all(row["skipped"] for row in decisive))


def _reconcile_lines(result: Row) -> Iterator[str]:
    head = f"{result['flow']} against {result['against']}"
    if result["skipped"]:
        yield safe(f"{head}: skipped. {result['skipped']}")
        return
    counts = [f"{result[kind]:,} {kind}" for kind in ("missing", "extra", "differing", "invalid") if result[kind]]
    verdict = ", ".join(counts) or ("incomplete" if result["error"] else "no differences")
    yield safe(f"{head}: read {plural(result['read'], 'record')}, {verdict}.")
    if rows := result["differences"]:
        here, there = "in_system", "expected"
        if result["against"] != "the store":
            here, there = "in_first", "in_second"
        cells = [row | {here: _side(row, "found"), there: _side(row, "expected")} for row in rows]
        yield from (f"  {line}" for line in lines_of(cells, ("key", "kind", "field", here, there)))
    if (more := result["different"] - len({row["key"] for row in rows})) > 0 and result["truncated"]:
        yield f"  ... and {more:,} more. Pass --limit 0 for all."
    if result["queued"]:
        yield f"  Queued repairs for {plural(result['queued'], 'record')}. Run it again to confirm them."
    yield from (f"  {safe(text)}" for text in (*result["notes"], result["error"]) if text)


def _side(row: Row, name: str) -> str | None:
    return as_json(row[name]) if row["kind"] == "differing" else row[name]


def _print_erasures(output: str, rows: list[Row]) -> None:
    """A table's cells are too short for a command, so the advice follows it."""
    if rows:
        print_rows(output, rows, [name for name in ("key", "place", "flow", "status", "detail") if name in rows[0]], "")
    for advice in dict.fromkeys(row["advice"] for row in rows if "advice" in row and output == "table"):
        click.echo(f"\n{safe(advice)}")


@click.command("forget")
@click.argument("entity")
@click.argument("keys", metavar="KEY...", nargs=-1, required=True)
@click.option(
    "--unknown", is_flag=True, help="Erase the key in the targets even if the hub has never had a record with that key."
)
@yes_option
@patience_option(30)
@with_whole_hub
@output_option
def forget(store: State, output: str, entity: str, keys: tuple[str, ...], unknown: bool, yes: bool, wait: float) -> int:
    """Erase a person's data from the hub's store, from its views (`hub view`) and from every target system.

    It cannot be undone, and later events for the key are ignored. The exit code is 1 if a target refuses the erasure,
    and 3 if the erasure is still pending in a target or in a node's files. Run it again to see how far the erasure has
    come. The records that refer to the person stay. The command names them, and says how to erase them.
    """
    from crdtsync.hub.operations import NotFound, actions
    from crdtsync.hub.operations.description import describe

    actions.require_forgettable(store, describe(store), entity)
    if not yes:
        confirm(f"Erase {', '.join(f'{entity}:{key}' for key in keys)} in the store and in every target, permanently?")
    erased: dict[str, list[Row]] = {}
    try:
        for key in keys:
            deadline = store.clock.monotonic() + wait
            erased[key] = actions.erase(store, entity, key, unknown=unknown, wait=wait)
    except NotFound as error:
        raise NotFound(error.message, hint="Check the key. Pass --unknown to erase and block it anyway.") from None
    finally:  # the keys before a mistyped one are erased
        rows = [
            ({"key": key} if len(keys) > 1 else {}) | row
            for key, places in erased.items()
            for row in actions.await_files(store, entity, key, places, deadline)
        ]
        _print_erasures(output, rows)
    statuses = {row["status"] for row in rows}
    return 1 if "failed" in statuses else 3 if "pending" in statuses else 0
