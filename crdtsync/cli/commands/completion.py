"""`crdtsync completion SHELL`: prints a shell completion script."""

from __future__ import annotations

import click

SHELLS = ("bash", "zsh", "fish")
VARIABLE = "_CRDTSYNC_COMPLETE"  # part of click's protocol: the shell sets it to request completions


@click.command("completion")
@click.argument("shell", type=click.Choice(SHELLS), metavar="bash|zsh|fish")
def command(shell: str) -> None:
    """Print a shell completion script.

    \b
    bash:  eval "$(crdtsync completion bash)"        in ~/.bashrc
    zsh:   eval "$(crdtsync completion zsh)"         in ~/.zshrc
    fish:  crdtsync completion fish > ~/.config/fish/completions/crdtsync.fish
    """
    from click.shell_completion import get_completion_class

    from crdtsync.cli.main import crdtsync

    kind = get_completion_class(shell)
    if kind is None:
        raise click.UsageError(f"Completion is not available for {shell}.")
    click.echo(kind(crdtsync, {}, "crdtsync", VARIABLE).source())
