"""Command groups: their lists of commands, and the import of each command on first use, which keeps `--help` fast."""

from __future__ import annotations

import keyword
from importlib import import_module
from typing import Any

import click

Sections = dict[str, dict[str, str]]  # {heading: {command name: summary}}


def module_name(command: str) -> str:
    """Return a command's module name. A Python keyword such as `import` gets a trailing underscore."""
    name = command.replace("-", "_")
    return f"{name}_" if keyword.iskeyword(name) else name


def write_sections(formatter: click.HelpFormatter, sections: Sections) -> None:
    """List commands under their headings, with all summaries in one column."""
    width = max(len(name) for commands in sections.values() for name in commands)
    for heading, commands in sections.items():
        with formatter.section(heading):
            formatter.write_dl([(name.ljust(width), text) for name, text in commands.items()])


def print_all_commands(ctx: click.Context, option: click.Parameter, wanted: bool) -> None:
    """Handle `--help-all` of a LazyGroup."""
    if wanted and not ctx.resilient_parsing:
        ctx.meta["help_all"] = True
        click.echo(ctx.get_help(), color=ctx.color)
        ctx.exit()


class LazyGroup(click.Group):
    """A group of lazily imported commands.

    `sections` has all of them, and `--help` lists only `daily`. The command `a-b` is the attribute `command` of the
    module `a_b` in `package`.
    """

    def __init__(self, *args: Any, package: str, sections: Sections, daily: Sections, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.package, self.sections, self.daily = package, sections, daily
        self.summaries = {name: text for section in sections.values() for name, text in section.items()}

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.summaries)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self.summaries:
            return None
        module = import_module(f"{self.package}.{module_name(cmd_name)}")
        command: click.Command = module.command
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        write_sections(formatter, self.sections if ctx.meta.get("help_all") else self.daily)

    def resolve_command(self, ctx: click.Context, args: list[str]) -> Any:
        try:
            return super().resolve_command(ctx, args)
        except click.UsageError as error:
            import difflib

            near = difflib.get_close_matches(args[0], self.summaries, 1)
            if near and ctx.command is self:
                raise click.UsageError(f"{error.message.rstrip('.')}. Did you mean {near[0]}?", ctx) from None
            raise
