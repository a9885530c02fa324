"""`crdtsync hub plan`."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import click

from crdtsync.cli.commands.hub.common import Row, plural, progress_bar
from crdtsync.cli.commands.hub.effects import effect_lines
from crdtsync.cli.hub_file import load_hub_file
from crdtsync.cli.options import FilePath, Remote, connection_options, output_option
from crdtsync.cli.stopped_nodes import opened_copies
from crdtsync.daemon.escape import safe
from crdtsync.errors import Unreachable
from crdtsync.hub.kit.batching import grouped

INCOMPLETE, WAITS = 1, 3  # exit codes


@click.command("plan")
@click.argument("file", type=FilePath(), metavar="FILE")
@click.option(
    "--first-start",
    is_flag=True,
    help="Plan a first start, with an empty data directory, instead of using the state of an existing node.",
)
@connection_options
@output_option
def plan(remote: Remote, file: Path, first_start: bool) -> int:
    """Show what starting the hub with FILE would create, change and delete, and which emails that would trigger.

    It reads every system, and changes nothing. It starts from the state of the hub at --node, which can also be the
    directory of a stopped node. Without --node, it plans a first start unless a hub runs at the default address.

    The exit code is 1 if a system could not be read. The exit code is 3 if all were read, but some changes would wait
    for a person's decision.
    """
    from crdtsync.hub.runtime.plan import plan as plan_of

    config = load_hub_file(file)
    with ExitStack() as stack:
        log = logging.getLogger("crdtsync")
        stack.callback(log.setLevel, log.level)
        log.setLevel(logging.ERROR)  # the hub's stages would report what they do to the copy
        nodes = [] if first_start else _nodes(remote, stack)
        with progress_bar() as show:
            found = plan_of(config, *nodes, progress=show)
    found = {"node": ", ".join(remote.nodes) if nodes else None, **found}
    remote.printer.one(found, _lines(found))
    return INCOMPLETE if not found["complete"] else WAITS if found["questions"] else 0


def _nodes(remote: Remote, stack: ExitStack) -> list[Any]:
    """None if no node was named, and none answers at the default address."""
    from crdtsync.storage.directory import check_marker

    if len(remote.nodes) == 1 and (path := Path(remote.nodes[0])).is_dir():
        if not check_marker(path):
            return []
        if (copies := opened_copies(path, stack)) is not None:
            return copies
    try:
        return [stack.enter_context(remote.client())]
    except Unreachable:
        if remote.named:
            raise
        return []


def _lines(found: Row) -> Iterator[str]:
    yield safe(_basis(found))
    yield from detail_lines(found)
    yield from ("", *_email_lines(found), _summary(found))


def detail_lines(found: Row) -> Iterator[str]:
    """Yield the tables, objects, effects, questions and notes of a plan."""
    if any(system["tables"] for system in found["systems"]):
        yield ""
    for system in found["systems"]:
        yield from map(safe, _table_lines(system))
    for system in found["systems"]:
        yield from map(safe, _object_lines(system))
    if found["effects"]:
        yield ""
        waits = [row | {"waits": row["question"] and f"({row['question']})"} for row in found["effects"]]
        yield from effect_lines(waits, ["waits"] if found["questions"] else [])
    if found["questions"]:
        yield from ("", "This would wait for a person:")
    for question in found["questions"]:
        yield safe(f"  ({question['number']}) {question['reason']}")
    remarks = [
        f"{label}: {system['name']}: {text}"
        for label, kind in (("Note", "notes"), ("Error", "errors"))
        for system in found["systems"]
        for text in system[kind]
    ]
    remarks += [f"Note: {each['text']}" for each in found["leftovers"]]
    yield from map(safe, ["", *remarks] if remarks else [])


def _email_lines(found: Row) -> Iterator[str]:
    for system, kinds in found["emails"].items():
        counts = ", ".join(f"{count:,} for {kind}s" for kind, count in kinds.items())
        number = f"at most {sum(kinds.values()):,} ({counts})" if kinds else "none"
        is_complete = not any(each["errors"] for each in found["systems"])
        yield safe(f"Emails from {system} to its customers: {number}{'' if is_complete else ', as far as is known'}.")


def _basis(found: Row) -> str:
    if not found["first_start"]:
        return f"Plan for a start with {found['file']}, from the state of the hub at {found['node']}."
    reason = f"No hub has run at {found['node']}." if found["node"] else "If the hub has run before, pass --node DIR."
    return f"Plan for a first start with {found['file']}. {reason}"


def _table_lines(system: Row) -> Iterator[str]:
    if created := [table["table"] for table in system["tables"] if table["action"] == "create"]:
        yield f"Tables to create in {system['name']}: {', '.join(created)}."
    for table in system["tables"]:
        if table["action"] == "change":
            yield f"Columns to add to {table['table']} in {system['name']}: {', '.join(table['columns'])}."
    for action, verb in (("copy", "create"), ("replace", "change")):
        if objects := [table["object"] for table in system["tables"] if table["action"] == action]:
            yield f"Objects to {verb} in {system['name']}: {', '.join(objects)}."
    for table in system["tables"]:
        if table["action"] == "omit":
            yield f"Not copied to {system['name']}: the {table['object']}, since {table['reason']}."
        elif table["action"] == "differ":
            yield f"Differs in {system['name']}: in {table['table']}, {table['reason']}."


def _object_lines(system: Row) -> Iterator[str]:
    """Yield a line for each kind of object that the hub would create, alter or drop for its own needs."""
    for action in ("create", "alter", "drop"):
        if objects := [each for each in system["objects"] if each["action"] == action]:
            yield from ("", f"The hub would {'also ' * bool(system['tables'])}{action} in {system['name']}:")
        for kind, alike in grouped(objects, lambda each: each["kind"]).items():
            names = (each["name"] + (f" ({each['detail']})" if each["detail"] else "") for each in alike)
            yield f"  {kind}: {', '.join(names)}"


def _summary(found: Row) -> str:
    totals = found["totals"]
    parts = [f"{plural(totals['create'], 'row')} to create", f"{totals['change']:,} to change"]
    parts.append(f"{totals['delete']:,} to delete")
    parts += [f"{totals['cascade']:,} in cascades"] if totals["cascade"] else []
    waiting = f" {totals['waiting']:,} would wait for a person." if totals["waiting"] else ""
    return f"{'Plan' if found['complete'] else 'Incomplete plan'}: {', '.join(parts)}.{waiting} Nothing was changed."
