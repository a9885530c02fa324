"""Shows what joining does to the rows that a site's database has brought, and asks before any is changed."""

from __future__ import annotations

import sys
from pathlib import Path

import click
from msgspec.structs import replace

from crdtsync.cli.commands.hub.common import Row, confirm
from crdtsync.cli.commands.hub.plan import detail_lines
from crdtsync.cli.output import say
from crdtsync.config import Config
from crdtsync.daemon.sites import directory as files
from crdtsync.daemon.sites.directory import Membership
from crdtsync.daemon.sites.review import first_plan
from crdtsync.errors import ConfigError
from crdtsync.hub import HubConfig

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
    for line in (*detail_lines(found), "", RULES):
        say(line)
    if (question := _question(found)) and not yes:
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


def _question(found: Row) -> str:
    """Return why a person has to agree, or an empty text.  The hub itself asks about the writes that wait."""
    if not found["complete"] or any(each["kind"] == "pairing" for each in found["questions"]):
        return "The comparison is incomplete, so the hub may change or delete rows of this database that are not shown."
    rows = sum(each["rows"] for each in found["effects"] if each["action"] != "create" and not each["question"])
    return f"Rows of this database that would be changed or deleted: {rows:,}." if rows else ""
