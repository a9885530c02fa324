"""`crdtsync config`: shows, validates and lists settings."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from crdtsync.cli.flags import SettingsCommand, config_option, gather_settings, shown
from crdtsync.cli.options import FilePath, output_option
from crdtsync.cli.output import Printer, say

INVALID = 5  # exit status: the file is invalid


@click.group("config")
def command() -> None:
    """Show, validate and list settings.

    Flags override environment variables, which override the TOML file, which overrides the defaults.
    """


@command.command("show", cls=SettingsCommand)
@config_option
@click.option("--changed", is_flag=True, help="Show only settings that a file, variable or flag sets.")
@output_option
def show(config: Path | None, changed: bool, output: str, **flags: Any) -> None:
    """Show the settings that `crdtsync start` would use, and where each one comes from.

    Accepts the same file, environment variables and flags as `crdtsync start`.
    """
    from crdtsync.daemon.settings.sources import DEFAULT, effective

    result = effective(gather_settings(config, flags))
    rows = [
        {"setting": name, "value": value, "origin": result.origins[name]}
        for name, value in result.values.items()
        if not changed or result.origins[name] != DEFAULT
    ]
    if output == "table":
        rows = [{**row, "value": shown(row["value"])} for row in rows]
    Printer(output).rows(rows, ("setting", "value", "origin"), empty="Every setting has its default.")


@command.command("validate")
@click.argument("file", type=FilePath(exists=True), metavar="FILE")
@output_option
def validate(file: Path, output: str) -> int:
    """Validate a TOML settings file: names, types, ranges and combinations.

    Only the file is read, not the environment. Prints one line per problem. Exit status 5 if the file is invalid.
    """
    from crdtsync.daemon.settings.sources import gather, problems

    found = [" ".join(part for part in (each.message, each.hint) if part) for each in problems(gather(file))]
    for line in found or [f"{file} is valid."]:
        say(line)
    if output != "table":
        Printer(output).one({"ok": not found, "problems": found}, ())
    return INVALID if found else 0


@command.command("schema")
@output_option
def schema(output: str) -> None:
    """List every setting with its type, default and meaning.

    With --output json or ndjson, each row also has the environment variable, the flag and the unit.
    """
    from crdtsync.daemon.settings.table import settings

    rows: list[dict[str, Any]] = [
        {
            "setting": setting.name,
            "variable": setting.variable,
            "flag": setting.flag if setting.name != "directory" else "DIR",
            "type": setting.kind,
            "unit": setting.unit or None,
            "default": shown(setting.default) if output == "table" else setting.default,
            "meaning": setting.description,
        }
        for setting in settings().values()
    ]
    Printer(output).rows(rows, ("setting", "type", "default", "meaning"))
