"""`crdtsync hub invite`."""

from __future__ import annotations

import datetime as dt
import functools
import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli.commands.hub.common import with_whole_hub
from crdtsync.cli.commands.start import is_running
from crdtsync.cli.options import Duration, Function, output_option
from crdtsync.cli.output import Printer, say
from crdtsync.config import Config, is_loopback, split_address
from crdtsync.errors import ConfigError

if TYPE_CHECKING:
    from crdtsync.hub.store.state import State

DAY = 86_400
PORT_OPTIONS = "--listen 0.0.0.0:7400 --advertise HOST:7400"
HOST = "HOST is the name or address at which the sites reach this machine."


def at_the_office(function: Function) -> Function:
    """Let --node default to the only office that runs in a folder here. Its client port would ask for a certificate."""

    @functools.wraps(function)
    def command(node: tuple[str, ...], **given: Any) -> Any:
        from crdtsync.daemon.sites.directory import load

        nodes = node or tuple(str(path) for path in Path().iterdir() if is_running(path) and load(path) is None)
        if len(nodes) != 1:
            raise click.UsageError("Name the directory of the office's running node with --node DIR.")
        return function(node=nodes, **given)

    return command


@click.command("invite")
@click.argument("name", metavar="NAME")
@click.option(
    "--where",
    metavar="CONDITION",
    help='Give the site only the rows that match this condition, such as "branch_id = 7".',
)
@click.option(
    "--from", "source", metavar="SYSTEM", help="The database whose tables the site gets, if the hub has several."
)
@click.option(
    "--address",
    metavar="HOST:PORT",
    help="The address at which the site reaches this node.  [default: the node's `advertise` setting]",
)
@click.option(
    "--expires", type=Duration(min=1, max=30 * DAY), default=DAY, metavar="DURATION",
    help="How long the token is valid.  [default: 24h]",
)  # fmt: skip
@at_the_office
@with_whole_hub
@output_option
def invite(
    store: State, output: str, name: str, where: str | None, source: str | None, address: str | None, expires: float
) -> None:
    """Print a single-use token with which the site NAME can join this hub.

    Run it on the office's machine, with --node DIR. The node needs TLS, and the CA's ca.key has to be in the same
    directory as the node's tls_ca file. The site then runs `crdtsync start DIR --invite TOKEN --database URL`.

    A new invitation replaces an earlier one for NAME. For a site that has joined, --where applies at once. A site that
    has lost its directory uses the new token with a new directory and the same database.
    """
    from msgspec.structs import replace

    from crdtsync.client.admin import AdminClient
    from crdtsync.hub.operations.invitations import entry_for, notes_about
    from crdtsync.hub.store import sites
    from crdtsync.security.invitations import load_authority, new_token

    status = AdminClient(store.node).status()  # type: ignore[arg-type]  # a command's state is on a client
    _check_office(store, status)
    members = {node for node, member in status["members"].items() if member["state"] == "member"}
    site = entry_for(store, name, where, source, {status["node"], *members})
    address = _address(status, address)
    token = new_token(load_authority(status["tls"]["ca_file"]), name, address, status["node"], expires)
    sites.save(store, replace(site, invitation=token.id, expires=token.expires, is_unused=True))
    end = dt.datetime.fromtimestamp(token.expires, dt.UTC)
    row = {"site": name, "token": token.encode(), "address": address, "expires": end.isoformat()}
    Printer(output).one(row, [row["token"]])
    if site.state == "joined":
        say(f"{name} has joined already. It needs this token only for a new certificate, address or directory.")
    say(f"This token lets {name} join at {address}, once, until {end:%Y-%m-%d %H:%M} UTC. Keep it secret. At the site:")
    say("  crdtsync start DIR --invite TOKEN --database URL")
    for note in notes_about(store, site):
        say(note)


def _check_office(store: State, status: dict[str, Any]) -> None:
    from crdtsync.hub.operations.status import heartbeats
    from crdtsync.hub.store import sites

    node = status["node"]
    if sites.load(store, node) is not None:
        raise ConfigError(f"{node} is an invited site.", hint="Run this command at the office.")
    if status["tls"] is None:
        name, stem = shlex.quote(node), shlex.quote(f"certs/{node}")
        raise ConfigError(
            f"Sites connect with TLS, which the node {node} does not have.",
            hint=f"Run `crdtsync tls ca certs` and `crdtsync tls node {name} --ca certs --host HOST`. Then restart the "
            f"node with `--tls-ca certs/ca.crt --tls-cert {stem}.crt --tls-key {stem}.key {PORT_OPTIONS}`. {HOST}",
        )
    if heartbeats(store).get(node, {}).get("state") != "running" or node not in sites.office_nodes(store):
        raise ConfigError(f"No hub of this release runs on {node}.", hint="Start it: crdtsync start DIR --hub FILE")


def _address(status: dict[str, Any], given: str | None) -> str:
    """Return the address that the site dials."""
    from crdtsync.transport.addresses import dial_target

    restart = f"Restart the node with `{PORT_OPTIONS}`. {HOST}"
    if not status["address"]:
        raise ConfigError(f"{status['node']} has no port for other nodes.", hint=restart)
    address: str = given or status["advertise"]
    if is_loopback(split_address("--address", address)[0]) and not given:
        raise ConfigError(
            f"{status['node']} has the address {address}, which no other machine can reach.",
            hint=f"{restart} For a tunnel, or a site on this machine, pass --address {address}",
        )
    dial_target(address, Config(insecure=True))
    return address
