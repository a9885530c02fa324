"""`crdtsync simulate`: runs the deterministic simulator."""

from __future__ import annotations

import click


@click.command(
    "simulate", add_help_option=False, context_settings={"ignore_unknown_options": True}, options_metavar="[OPTIONS]"
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED, metavar="")
def command(arguments: tuple[str, ...]) -> int:
    """Run deterministic cluster simulations with fault injection.

    It runs the production code in one process, in virtual time, on simulated networks and disks. `--hub` simulates
    the hub instead. `--help` and `--hub --help` list the options, and docs/design/testing.md has examples.
    """
    if "--hub" in arguments:
        from crdtsync.devtools.hub_sim import command as hub_command

        return hub_command.main(list(arguments), "crdtsync simulate")
    from crdtsync.devtools.sim.__main__ import main

    return main(list(arguments), "crdtsync simulate")
