"""`crdtsync simulate`: runs the deterministic simulator."""

from __future__ import annotations

import click


@click.command(
    "simulate", add_help_option=False, context_settings={"ignore_unknown_options": True}, options_metavar="[OPTIONS]"
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED, metavar="")
def command(arguments: tuple[str, ...]) -> int:
    """Run deterministic cluster simulations with fault injection.

    Same as `python -m crdtsync.sim`. It runs the production code in one process, in virtual time, on simulated networks
    and disks. `--seed 7 --trace` traces one run. `--seeds 0..999 --jobs 2 --report DIR` checks many runs and counts the
    situations that they covered. `--without power` and `--only loss` select faults, and `--shrink` minimizes a failing
    seed. `--nodes 10,100,1000 --report DIR` runs the scale study: cost and convergence time at these cluster sizes with
    0, 5, 20 and 50% message loss, as JSON and (with the `study` extra) as plots. `--with edges` adds edge nodes to a
    run, and likewise `retirement` and `placement`. `--fleet` runs 3 servers with up to 250 edge nodes and reports their
    traffic. See `--help` for all options.

    `--hub` simulates the hub instead, with databases, a cache and a shop in memory. It takes `--seed`, `--seeds`,
    `--jobs`, `--trace` and `--shrink` too. `--orders 3` tries each plan in three orders of its steps, `--scenario NAME`
    selects a scenario, and `--plant BUG` puts a known bug into the hub. See `--hub --help`.
    """
    if "--hub" in arguments:
        from crdtsync.devtools.hub_sim import command as hub_command

        return hub_command.main(list(arguments), "crdtsync simulate")
    from crdtsync.devtools.sim.__main__ import main

    return main(list(arguments), "crdtsync simulate")
