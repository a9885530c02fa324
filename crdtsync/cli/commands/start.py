"""`crdtsync start DIR`: runs a node as a server process."""

from __future__ import annotations

import gc
import logging
import shlex
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli.flags import SettingsCommand, config_option, gather_settings
from crdtsync.cli.hub_file import load_hub_file
from crdtsync.cli.output import say
from crdtsync.cli.site_options import site_options, take_secret
from crdtsync.errors import ConfigError, ListenFailed, StoreInUse
from crdtsync.sharing.sockets import ADMIN_SOCKET, CALLS_SOCKET
from crdtsync.support.portable.local_sockets import HAS_UNIX_SOCKETS, dial

if TYPE_CHECKING:
    from crdtsync.daemon.process import Addresses
    from crdtsync.daemon.settings.service import ServiceSettings
    from crdtsync.daemon.settings.sources import Effective
    from crdtsync.daemon.terminal import TerminalLog
    from crdtsync.hub import HubConfig
    from crdtsync.node.node import Node

log = logging.getLogger("crdtsync.process")

# Until the hub runs and sets its own. With the default, collections take a tenth of the time that its modules load in.
LOADING_GC_THRESHOLD = 1_000_000
RETURNING = (
    "The office knows this database as {system}. The new node exchanges what has changed at either place since the "
    "former one was last heard. Where the logs leave a row in doubt, it waits for `crdtsync hub conflicts`."
)


@click.command("start", cls=SettingsCommand)
@click.argument("directory", required=False, metavar="[DIR]")
@config_option
@click.option(
    "--hub",
    "hub_file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Also run the hub that this file configures. `crdtsync hub init` writes one.",
)
@site_options
def command(directory: str | None, config: Path | None, hub_file: Path | None, **flags: Any) -> int:
    """Run a node that stores its data in DIR.

    DIR is created if it does not exist. Without --join, a new node starts a single-node cluster that others can join.
    With --join, it waits until a member admits it. A node that is already a member resumes its membership.

    With --role edge it only dials the servers in --join, and opens no port unless --serve or --http is given. After its
    first start it also starts offline.

    With --http HOST:PORT it also serves the web console, the JSON API, metrics and health checks.

    With --invite and --database it joins an office as a site, and runs the hub beside that database. It only dials the
    office, and opens no port. Later starts need no token, and --database only if the URL has a password. The
    database may have rows: those of a shop that has traded on its own, or of a site that has lost its directory.

    With --hub FILE --workers N, it and N-1 child processes divide the hub's partitions among them.

    On a terminal it shows a summary, the first copy's progress, warnings and errors, and writes the whole log to
    DIR/crdtsync.log. Without a terminal, or with --log-level or --log-format json, the log is standard error.

    Every setting can be given as a flag, as an environment variable or in a TOML file, in that order of precedence.

    SIGTERM or ^C stops the node gracefully: it pushes pending writes to its peers and flushes everything to disk. A
    second signal exits immediately, without losing acknowledged writes. Exit status 0 after SIGTERM, 130 after ^C.
    """
    if hub_file is not None:
        prepare_for_hub()
    from crdtsync.daemon.logs import configure
    from crdtsync.daemon.process import run
    from crdtsync.daemon.settings.sources import DEFAULT
    from crdtsync.daemon.terminal import TerminalLog

    if directory is not None:
        flags["directory"] = directory
    settings, hub_config = load_settings(config, hub_file, flags)
    service = settings.service
    # With a log level, or under a service manager or in a container, standard error is the log.
    is_brief = service.log_format == "text" and settings.origins["log_level"] == DEFAULT and sys.stderr.isatty()
    with ExitStack() as stack:
        terminal = stack.enter_context(TerminalLog(sys.stderr)) if is_brief else None

        def log_as(name: str) -> None:
            if terminal is None:
                configure(service.log_format, service.log_level, name)

        def on_ready(node: Node, addresses: Addresses) -> None:
            announce(service, hub_config, terminal, node, addresses)

        log_as(settings.config.name)
        try:
            return run(settings, Path(service.directory), on_ready, log_as, hub_config)
        except (ListenFailed, StoreInUse) as error:  # the console's port is opened before the directory
            if not is_running(Path(service.directory)):
                raise
            hint = f"To restart it, first run: crdtsync stop --node {shlex.quote(service.directory)}"
            raise type(error)(f"A node is already running in {service.directory}.", hint=hint) from None


def prepare_for_hub() -> None:
    """Call it before the hub's modules are loaded."""
    gc.set_threshold(LOADING_GC_THRESHOLD)
    from crdtsync.hub.runtime.allocators import tune_allocators

    tune_allocators()


def load_settings(
    config: Path | None, hub_file: Path | None, flags: dict[str, Any]
) -> tuple[Effective, HubConfig | None]:
    """Return the settings of the node and its hub's file. With an invitation, the site joins its office first."""
    from crdtsync.daemon.settings.sources import effective
    from crdtsync.daemon.sites import directory as site_files

    token, url = take_secret(flags, "invite"), take_secret(flags, "database")
    force, yes = flags.pop("force", False), flags.pop("yes", False)
    given = gather_settings(config, flags)
    name = next((each.value for each in reversed(given) if each.name == "directory" and not each.problem), "")
    if not name:
        effective(given)
        raise click.UsageError("Missing argument 'DIR': the node's data directory.")
    directory = Path(name)
    site = site_files.load(directory)
    if (token or site) and hub_file is None:
        prepare_for_hub()
    if token:
        from crdtsync.daemon.sites.joining import join

        site, offer = join(directory, token, url, hub_file, given, force=force)
        if offer is not None and offer.arrival == "returning":
            say(RETURNING.format(system=site.system))
        for note in offer.notes if offer else ():
            say(note)
    if site is not None and not site.is_edge:
        from crdtsync.daemon.sites.handover import hand_over

        site = hand_over(directory, site, site_files.node_settings(directory, site, given).config)
    if site is not None:
        settings = site_files.node_settings(directory, site, given)
        own = site_files.hub_config(site, url, hub_file, insecure=settings.config.insecure)
        if site.needs_review:
            from crdtsync.cli.site_review import review

            review(directory, site, settings.config, own, yes=yes)
        return settings, own
    if url:
        raise click.UsageError(f"--database is for a site, and none has joined in {directory}. Pass --invite too.")
    settings = effective(given)
    return settings, None if hub_file is None else load_hub(hub_file, bool(settings.service.http))


def is_running(directory: Path) -> bool:
    """Return whether a node listens on the directory's admin socket. A killed node leaves the file behind."""
    try:
        dial(directory / (ADMIN_SOCKET if HAS_UNIX_SOCKETS else CALLS_SOCKET), 1).close()
    except OSError:
        return False
    return True


def load_hub(path: Path, serves_http: bool) -> HubConfig:
    """Load a hub file. Raises ConfigError with the first of its errors."""
    from crdtsync.hub.config.checks import without_listener

    config = load_hub_file(path)
    for where, message in () if serves_http else without_listener(config):
        raise ConfigError(f"{where}: {message}", changed="")
    return config


def announce(
    service: ServiceSettings, hub: HubConfig | None, terminal: TerminalLog | None, node: Node, addresses: Addresses
) -> None:
    """Say that the node is ready, in a line that scripts wait for, and then what it does."""
    ready = ready_message(node, addresses)
    if terminal is not None:
        file = terminal.open_file(Path(service.directory))
        log.info("%s", ready)
        first, *others = terminal_summary(hub, node, addresses, file)
        for line in (first, *(f"  {other}" for other in others)):
            say(line)
        return
    if service.log_format == "text":
        say(f"crdtsync: {ready}. Try: crdtsync status --node {shlex.quote(addresses.hint)}")
    else:
        log.info("%s", ready)  # standard error must stay valid JSON
    if hub is not None:
        log.info("The hub %s.", hub_summary(hub))
    if addresses.http:
        log.info("The console is at %s", addresses.http)


def terminal_summary(hub: HubConfig | None, node: Node, addresses: Addresses, file: Path | None) -> list[str]:
    """Return the lines for a person. They have only the addresses that a person needs; the log has all."""
    if hub is None:
        has_port = addresses.peers or addresses.clients  # an edge node may have none
        ready = ready_message(node, addresses._replace(admin="", http="", redis="") if has_port else addresses)
    else:
        ready = f"{node.name} is ready: the hub {hub_summary(hub)}."
    status = "crdtsync status" if hub is None else "crdtsync hub status"
    console = f"The console is at {addresses.http}"
    return [
        f"crdtsync: {ready}",
        console if addresses.http else "For the console, start with --http 127.0.0.1:7420",
        *([f"Webhooks go to {addresses.webhooks}"] if addresses.webhooks else []),
        *([f"Redis clients connect to {addresses.redis}"] if addresses.redis else []),
        f"For its state, run: {status} --node {shlex.quote(addresses.hint)}",
        "^C stops it." + (f" The log is in {file}" if file else ""),
    ]


def hub_summary(hub: HubConfig) -> str:
    """Return what the hub does with which systems, such as "reads erp; it writes branch"."""
    if hub.site:
        return f"keeps the database of {hub.site} in step with the office"
    groups: dict[str, list[str]] = {}
    for system in hub.systems:
        flows = hub.flows_of(system)
        ways = {"reads": any(flow.inbound for flow in flows), "writes": any(flow.outbound for flow in flows)}
        if verbs := " and ".join(verb for verb, is_used in ways.items() if is_used):
            groups.setdefault(verbs, []).append(system)
    work = "; it ".join(f"{verbs} {', '.join(systems)}" for verbs, systems in groups.items())
    return work or "has no flows"


def ready_message(node: Node, addresses: Addresses) -> str:
    """Return "NAME is ready: ..." with the addresses that the node listens on."""
    listening = {name: address for name, address in addresses._asdict().items() if address and name != "hint"}
    return f"{node.name} is ready: " + ", ".join(f"{name} {address}" for name, address in listening.items())
