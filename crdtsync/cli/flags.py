"""Command-line flags generated from the settings table, and help output that groups them by section."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import click

from crdtsync.cli.options import FilePath
from crdtsync.daemon.settings import sources
from crdtsync.daemon.settings.table import REMOVED, Setting, flag_of, settings
from crdtsync.settings.removed import removed_setting

ESSENTIAL = ("serve", "listen", "tls_ca")  # `--help` shows the sections of these settings; the rest need `--help-all`


class SettingOption(click.Option):
    """The flag of one setting."""

    def __init__(self, setting: Setting) -> None:
        # Flag values are parsed like environment variables. A boolean flag may omit its value.
        single = {"is_flag": False, "flag_value": "true"} if setting.type in (bool, bool | None) else {}
        metavar = {"integer": "N", "number": "N", "boolean": "[BOOL]"}.get(setting.kind, "TEXT")
        several = setting.type == tuple[str, ...]
        super().__init__(
            [setting.flag, dest(setting.name)],
            metavar={"seconds": "SECONDS", "bytes": "BYTES"}.get(setting.unit, metavar),
            help=f"{setting.description}  [default: {shown(setting.default)}]",
            multiple=several,
            **single,  # type: ignore[arg-type]
        )
        self.section = setting.section

    @property
    def brief(self) -> bool:
        """Return whether `--help` shows this flag."""
        return any(self.section == settings()[name].section for name in ESSENTIAL)


def dest(name: str) -> str:
    """Return the keyword argument name that click uses for a setting."""
    return name.replace(".", "__")


def shown(default: Any) -> str:
    """Format a value as it would be written on the command line."""
    if default in ("", (), None):
        return "(empty)"
    if isinstance(default, tuple):
        return ",".join(default)
    return str(default).lower() if isinstance(default, bool) else str(default)


class SettingsCommand(click.Command):
    """A command with a flag for every setting. Its help groups them by the sections of the settings structs."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        here = {parameter.name for parameter in self.params}
        flags = [SettingOption(setting) for setting in settings().values() if setting.name != "directory"]
        self.params += [flag for flag in flags if flag.name not in here]
        self.params.append(
            click.Option(["--help-all"], is_flag=True, is_eager=True, expose_value=False, callback=_help_all,
                         help="Show help for all settings and exit.")
        )  # fmt: skip

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            for name in REMOVED:
                if flag_of(name) == error.option_name:
                    raise removed_setting(name, f"flag {error.option_name}") from None
            raise

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        show_all = ctx.meta.get("help_all", False)
        sections: dict[str, list[tuple[str, str]]] = {"Options": []}
        for parameter in self.get_params(ctx):
            record = parameter.get_help_record(ctx) if isinstance(parameter, click.Option) else None
            if record is not None and (show_all or not isinstance(parameter, SettingOption) or parameter.brief):
                section = getattr(parameter, "section", "Options")
                sections.setdefault(section[:1].upper() + section[1:], []).append(record)
        for heading, records in sections.items():
            with formatter.section(heading):
                formatter.write_dl(records)


def _help_all(ctx: click.Context, option: click.Parameter, wanted: bool) -> None:
    if wanted:
        ctx.meta["help_all"] = True
        click.echo(ctx.get_help(), color=ctx.color)
        ctx.exit()


def config_option(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the `--config FILE` option."""
    option = click.option(
        "--config",
        envvar="CRDTSYNC_CONFIG",
        type=FilePath(exists=True),
        metavar="FILE",
        help="TOML settings file. Environment variables and flags override it.  [env: CRDTSYNC_CONFIG]",
    )
    return option(function)


def gather_settings(file: Path | None, flags: Mapping[str, Any]) -> list[sources.Given]:
    """Collect settings from the file, the environment and `flags` (click's keyword arguments)."""
    texts = {}
    for name in settings():
        value = flags.get(dest(name))
        if value not in (None, ()):
            texts[name] = ",".join(value) if isinstance(value, tuple) else str(value)
    return sources.gather(file, os.environ, texts)
