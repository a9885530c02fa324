"""`crdtsync version`: prints version information for bug reports."""

from __future__ import annotations

import click

from crdtsync.cli.options import output_option


@click.command("version")
@output_option
def command(output: str = "table") -> None:
    """Print the versions of crdtsync, Python and the operating system."""
    import platform

    from crdtsync import __version__
    from crdtsync.cli.output import Printer

    system, python = platform.platform(terse=True), platform.python_version()
    Printer(output).one(
        {"crdtsync": __version__, "python": python, "system": system},
        [f"crdtsync {__version__}", f"Python {python} on {system}"],
    )
