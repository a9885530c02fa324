"""Shows what joining does to the rows that a site's database has brought, and asks before any is changed."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import click
import msgspec
from msgspec.structs import replace

from crdtsync.cli.commands.hub.common import Row, confirm
from crdtsync.cli.commands.hub.plan import detail_lines
from crdtsync.cli.output import say
from crdtsync.config import Config
from crdtsync.daemon.escape import safe
from crdtsync.daemon.sites import directory as files
from crdtsync.daemon.sites.directory import Membership
from crdtsync.daemon.sites.review import first_plan
from crdtsync.errors import ConfigError
from crdtsync.hub import HubConfig
from crdtsync.hub.kit.effects import Effect
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.runtime.plan.arrival import ArrivingTable

RULES = (
    "Rows that only this database has go to the office and its other sites. Where a row differs, the office's values "
    "win, and the hub saves the overwritten row. A counter that differs waits for its true value, which you give with "
    "`crdtsync hub conflicts`; one that is equal stays as it is."
)


def review(directory: Path, site: Membership, settings: Config, own: HubConfig, *, yes: bool) -> None:
    """Return once the site's hub may start.  Raises ConfigError and click.Abort, after which it can be repeated."""
    say(f"{site.name} has joined with rows of its own. Comparing them with the office's.")
    found = first_plan(directory, settings, own)
    found["systems"] = [each for each in found["systems"] if each["name"] == site.system]
    tables = [ArrivingTable(**row) for row in found["arrival"]]
    found["effects"] += [_sent_to_office(table) for table in tables if table.only_here]
    warnings = [safe(text) for text in (*_about_unpaired_rows(tables), *_about_equal_counters(tables))]
    for line in (*detail_lines(found), "", RULES):
        say(line)
    if yes:
        for line in warnings:
            say(line)
    elif question := " ".join(filter(None, [*warnings, _about_changes(found)])):
        ways = (
            "To keep a value, enter it at the office and start again. To give up, run there: "
            f"crdtsync hub remove FILE --site {site.name} --force"
        )
        if not sys.stdin.isatty():
            hint = f"To go on, repeat this command with --yes. {ways}"
            raise ConfigError(f"{question} No row has been changed.", hint=hint, changed="")
        try:
            confirm(f"{question} Go on?")
        except click.Abort:
            say(f"No row has been changed. {ways}")
            raise
    files.save(directory, replace(site, needs_review=False))


def _sent_to_office(table: ArrivingTable) -> Row:
    row: Row = msgspec.to_builtins(Effect("(office)", table.table, "create", table.only_here, table.examples))
    return row | {"question": None}


def _about_unpaired_rows(tables: list[ArrivingTable]) -> Iterator[str]:
    """Warn of tables with a common past, in which an edited row looks like two different ones."""
    if names := [each.table for each in tables if each.paired and each.only_here and each.only_there]:
        yield (
            f"In {listed(names)}, both databases have rows in common, and each has rows that the other lacks. Those "
            "are copied as new rows. So a row that one side has edited can then exist twice, and one that it has "
            "deleted comes back. To prevent that, first repeat such edits and deletions in the other database."
        )


def _about_equal_counters(tables: list[ArrivingTable]) -> Iterator[str]:
    """Warn of the counters that both sides may have changed by the same amount."""
    doubtful = [each for each in tables if each.doubtful_counters]
    for each in doubtful:
        yield (
            f"Rows of {each.table} whose counter is equal in both databases, although rows that only one of them has "
            f"refer to it: {each.doubtful_counters:,} ({'; '.join(each.counter_examples)})."
        )
    if doubtful:
        yield (
            "The hub cannot know whether each side has changed these counters. If each has sold 1 of 100, they stay "
            "at 99. In that case go on, and once this site's first copy is done, subtract its earlier sales in the "
            "office's database."
        )


def _about_changes(found: Row) -> str:
    """Return what this database would lose, or an empty text.  The hub itself asks about the writes that wait."""
    if not found["complete"] or any(each["kind"] == "pairing" for each in found["questions"]):
        return "The comparison is incomplete, so the hub may change or delete rows of this database that are not shown."
    rows = sum(each["rows"] for each in found["effects"] if each["action"] != "create" and not each["question"])
    return f"Rows of this database that would be changed or deleted: {rows:,}." if rows else ""
