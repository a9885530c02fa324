"""The options with which `crdtsync start` runs an invited site."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click

from crdtsync.cli.options import FilePath, Function, read_secret

TEXT_MAX = 65_536  # characters that are read from a file


def site_options(function: Function) -> Function:
    """Add --invite and --database.  Each also has a file and a variable, since `ps` shows flags."""
    for flag, text in (
        ("--force", "Join even if the site's database has no rows in common with the office's database."),
        ("--yes", "Let a site's first start change or delete rows of its database without asking."),
    ):
        function = click.option(flag, is_flag=True, help=text)(function)
    for name, metavar, text in (
        ("database", "URL", "The site's database: postgresql://, mysql://, mariadb:// or sqlite:///."),
        (
            "invite",
            "TOKEN",
            "Join a hub as a site, with the token that `crdtsync hub invite` printed at the central site (the office).",
        ),
    ):
        from_file = click.option(
            f"--{name}-file", type=FilePath(exists=True), metavar="FILE", help=f"Read the {metavar} from this file."
        )
        as_text = click.option(f"--{name}", metavar=metavar, help=f"{text}  [env: CRDTSYNC_{name.upper()}]")
        function = as_text(from_file(function))
    return function


def take_secret(flags: dict[str, Any], name: str) -> str:
    """Remove one of those options from the flags.  Return its text, which is empty only if it was not given."""
    text: str | None = flags.pop(name)
    file: Path | None = flags.pop(f"{name}_file")
    if file is not None:
        if text is not None:
            raise click.UsageError(f"Pass either --{name} or --{name}-file.")
        text = read_secret(file, TEXT_MAX)
    if text is None:
        return os.environ.get(f"CRDTSYNC_{name.upper()}", "").strip()
    if not text.strip():
        raise click.UsageError(f"--{name}{'-file' if file else ''} is empty.")
    return text.strip()
