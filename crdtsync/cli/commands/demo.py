"""`crdtsync demo` replays flights on three nodes, `demo store` shows a partition, and `demo shop` shows the hub."""

from __future__ import annotations

from pathlib import Path

import click

from crdtsync.cli.options import refuse_on_windows
from crdtsync.errors import EnvironmentFault
from crdtsync.support.extras import install_advice

SHOP_LINES, SHOP_PRODUCTS = 3_000, 300


@click.group("demo", invoke_without_command=True, subcommand_metavar="[store|shop]")
@click.option("--rows", type=click.IntRange(min=1), metavar="N", help="Replay the first N flights only.")
@click.option(
    "--keep",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Keep the data in DIR; a later run with the same DIR resumes.",
)
@click.pass_context
def command(context: click.Context, rows: int | None, keep: Path | None) -> int:
    """Run a demo that replays real data while nodes fail.

    By default, one process per New York airport replays its departures of 2013 into its own node. Halfway through, one
    process is killed and another is partitioned. At the end, every replica is compared with values computed from the
    input file. Exit status 1 on any difference.

    `crdtsync demo store` shows a partition in a few seconds, and `crdtsync demo shop` shows the hub.
    """
    if name := context.invoked_subcommand:
        if rows or keep:
            raise click.UsageError(
                f"Options before `{name}` are for the flights demo. See: crdtsync demo {name} --help"
            )
        return 0
    refuse_on_windows("demo")
    from crdtsync.devtools.demo.coordinator import run

    return run(rows, keep)


@command.command("store")
def store() -> int:
    """Show three nodes that converge through a network partition.

    One node is cut off, and both sides change the same counter, map and set. Each node's values are printed and checked
    before, during and after the partition. Exit status 1 on any difference.
    """
    from crdtsync.devtools.demo.partition import run

    return run()


@command.command("shop")
@click.option(
    "--lines", type=click.IntRange(min=1), metavar="N", help=f"Replay the first N lines.  [default: {SHOP_LINES}]"
)
@click.option(
    "--products",
    type=click.IntRange(min=1),
    metavar="N",
    help=f"Replay only lines of the N most often sold products.  [default: {SHOP_PRODUCTS}]",
)
@click.option("--full", is_flag=True, help="Replay all 1.45 million line items, of all products.")
@click.option("--postgres", metavar="DSN", help="Keep the ERP's tables in this PostgreSQL database instead of SQLite.")
@click.option(
    "--keep",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Keep the hub file, the log and the data in DIR, which must be new or empty.",
)
@click.option(
    "--stay",
    is_flag=True,
    help="After the replay, keep simulating sales until ^C, and serve the console and a page for stock-takes.",
)
def shop(
    lines: int | None, products: int | None, full: bool, postgres: str | None, keep: Path | None, stay: bool
) -> int:
    """Keep an ERP, two web shops and two tills in sync while things fail.

    Published grocery sales are replayed through stand-ins for Shopify and WooCommerce and two tills. The shops' orders
    arrive in the ERP, and its shipments go back to them. The hub is killed, a till goes offline, a shop is down,
    webhooks are lost, and prices are edited in three places at once. Then a bad script zeroes the prices, and
    `hub undo` restores them. At the end each system is compared with values computed from the file, and each order and
    shipment must have arrived once. Exit status 1 on any difference.

    The demo prints the address of the hub's web console.
    """
    if full and (lines or products):
        raise click.UsageError("--full cannot be combined with --lines or --products.")
    refuse_on_windows("demo shop")
    try:
        from crdtsync.devtools.demo.shop.main import run
    except ModuleNotFoundError as error:
        hint = install_advice("demo")
        raise EnvironmentFault(f"The shop demo needs the module {error.name}.", hint=hint, changed="") from None

    if full:
        return run(None, None, postgres, keep, stay)
    return run(lines or SHOP_LINES, products or SHOP_PRODUCTS, postgres, keep, stay)
