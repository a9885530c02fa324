"""`crdtsync hub remove`."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from crdtsync.cli.commands.hub.common import Row, confirm, plural, yes_option
from crdtsync.cli.commands.hub.finding import nodes_of
from crdtsync.cli.hub_file import load_hub_file
from crdtsync.cli.options import Duration, FilePath, Remote, connection_options
from crdtsync.cli.output import say
from crdtsync.daemon.escape import safe
from crdtsync.errors import CrdtsyncError, StoreInUse

if TYPE_CHECKING:
    from crdtsync.hub import Hub, HubConfig
    from crdtsync.hub.runtime.removal import Request
    from crdtsync.hub.store.state import State

    StartHub = Callable[[HubConfig], Hub]


@click.command("remove")
@click.argument("file", type=FilePath(), metavar="[FILE]", required=False)
@click.option("--site", metavar="NAME", help="Remove only this site, with its node and its certificates.")
@click.option("--table", "tables", multiple=True, metavar="NAME", help="Remove only this table or entity. Repeatable.")
@click.option("--system", "systems", multiple=True, metavar="NAME", help="Remove only this system. Repeatable.")
@click.option(
    "--unused",
    is_flag=True,
    help="Only clean up the objects that the hub file no longer needs. `hub status` reports them.",
)
@click.option(
    "--url",
    "urls",
    multiple=True,
    metavar="URL",
    help="The URL of a database that is not in the hub file, because it belongs to a site or to a former system.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Go on even if changes cannot be delivered, a copy is incomplete, a system cannot be reached, or the hub's "
    "data directory is lost. Undelivered changes are abandoned.",
)
@click.option(
    "--wait", type=Duration(min=0), default=30.0, metavar="SECONDS",
    help="How long a flow may make no progress before its changes count as undeliverable.  [default: 30]",
)  # fmt: skip
@yes_option
@connection_options
def remove(remote: Remote, file: Path | None, site: str | None, wait: float, yes: bool, **asked: Any) -> int:
    """Stop syncing a table, a system or a site, or remove the whole hub. Your rows stay in the databases.

    The command shows its plan, and asks you to confirm it. Then it delivers the pending changes, and undoes what the
    hub has set up in the systems. A table or a system is also taken out of FILE. If the command is interrupted, run it
    again.

    To move an application to a one-way copy, stop the application and remove the whole hub. The command waits until the
    copy is complete, compares it with its source, and gives it the source's next ids. It removes nothing while the copy
    is incomplete, or while something writes to the source.

    The hub may be running or stopped. Without --node, it looks for the hub's directory beside FILE and in the working
    directory, and then at the default address.

    Without FILE, it cleans up the database of a site, after a removal at the office. If the site's directory is lost,
    pass --url and --force. That is refused while a hub is running with the database.

    The exit code is 1 if the removal is not finished.
    """
    from crdtsync.hub.runtime.removal import Removal, Request

    request = Request(**asked, insecure=bool(remote.security.get("insecure")))
    if site is not None and not request.is_whole:
        raise click.UsageError("--site cannot be combined with --table, --system or --unused.")
    if file is None and site is None and _has_no_directory(remote, request):
        return _clean_up_by_names(request, yes=yes)
    config = _file_of_site(remote, request, site) if file is None else load_hub_file(file)
    nodes = remote.nodes if config is None else _nodes(config, remote)
    with ExitStack() as stack:
        log = logging.getLogger("crdtsync")
        stack.callback(log.setLevel, log.level)
        log.setLevel(logging.ERROR)  # of a hub that runs in this process
        store, start_hub = _state(config, remote, nodes, stack)
        if store is not None and ((file is None and request.is_whole) or _is_removed_site(store)):
            return _clean_up(config, store, request, is_stopped=start_hub is not None, yes=yes)
        if store is not None and start_hub is not None:
            _refuse_stopped_member(store, nodes[0])
        if config is None or (store is None and not (request.force and request.is_whole and site is None)):
            raise _no_state(remote)
        if store is not None and site is not None:
            at_node = Remote(tuple(nodes), remote.timeout, remote.output, **remote.security)
            return _remove_site(config, store, site, at_node, force=request.force, wait=wait, yes=yes)
        removal = Removal(config, store, request, start_hub)
        return _confirm_and_run(removal.plan(), partial(removal.carry_out, patience=wait), config.path, yes=yes)


def _has_no_directory(remote: Remote, request: Request) -> bool:
    """Return whether the command is about a site's database, and --node is left out or names a lost directory."""
    from crdtsync.daemon.sites import directory
    from crdtsync.storage.directory import check_marker

    if not remote.named:
        return bool(request.urls)
    path = Path(remote.nodes[0])
    is_address = len(remote.nodes) > 1 or ":" in remote.nodes[0]
    return not (is_address or (path.is_dir() and (check_marker(path) or directory.load(path))))


def _clean_up_by_names(request: Request, *, yes: bool) -> int:
    from crdtsync.hub.operations.errors import Rejected
    from crdtsync.hub.runtime.removal.clean_up import LOSS_OF_PAIRS, clean_up_by_names
    from crdtsync.hub.store.inventory.removed_sites import CLEAN_UP_IF_LOST

    if not request.force or len(request.urls) != 1 or request.tables or request.unused:
        raise Rejected(
            "Neither FILE nor a site's directory is here.",
            hint=f"To keep a site that has lost its directory, invite it again. {CLEAN_UP_IF_LOST}",
        )
    say("Go on only if the site has been removed at its office, and leaves for good. To keep it, invite it again.")
    say(LOSS_OF_PAIRS)
    work = clean_up_by_names(request)
    return _confirm_and_run(work.plan(), work.carry_out, Path(), yes=yes)


def _file_of_site(remote: Remote, request: Request, site: str | None) -> HubConfig | None:
    """Return what stands for FILE at an invited site. Any other site can clean up with --url alone."""
    from crdtsync.daemon.sites import directory

    membership = directory.load(Path(remote.nodes[0]))
    if not remote.named:
        raise click.UsageError("Missing argument 'FILE'. To clean up at a site, pass --node DIR instead.")
    if site or request.tables or request.systems or (request.unused and membership is None):
        raise click.UsageError("Missing argument 'FILE'. These options need the hub file.")
    if membership is None:
        return None
    if not (request.urls or membership.url):
        raise click.UsageError(f"{safe(membership.name)} stores no password. Pass the URL of its database with --url.")
    return directory.hub_config(membership, next(iter(request.urls), ""), insecure=request.insecure)


def _confirm_and_run(plan: Row, carry_out: Callable[[], Row], file: Path, *, yes: bool) -> int:
    if not (plan["systems"] or plan["edits_file"]):
        click.echo("There is nothing to remove.")
        return 0
    click.echo("\n".join(map(safe, _plan_lines(plan, file))))
    if not yes:
        confirm("Remove this?")
    if plan["delivers"]:
        say("Delivering what is pending.")
    outcome = carry_out()
    click.echo("\n".join(map(safe, ["", *_outcome_lines(outcome, is_whole=plan["whole"])])))
    return 0 if outcome["complete"] else 1


def _remove_site(
    config: HubConfig, store: State, name: str, remote: Remote, *, force: bool, wait: float, yes: bool
) -> int:
    from crdtsync.hub.runtime.removal.sites import SiteRemoval

    removal = SiteRemoval(config, store, name, force=force)
    with remote.operator() as operator:
        operator.members()  # fails on a port without the Admin service, before anything has changed
        click.echo("\n".join(map(safe, removal.plan())))
        if not yes:
            confirm(f"Remove {name}?")
        click.echo("\n".join(map(safe, ["", *removal.carry_out(operator.revoke, patience=wait)])))
    return 0


def _is_removed_site(store: State) -> bool:
    from crdtsync.hub.operations.description import describe
    from crdtsync.hub.operations.sites import is_removed_here

    return is_removed_here(store, describe(store))


def _clean_up(config: HubConfig | None, store: State, request: Request, *, is_stopped: bool, yes: bool) -> int:
    """Undo the hub's objects at a site that was removed."""
    from crdtsync.hub.config import parse
    from crdtsync.hub.runtime.removal.clean_up import LOSS_OF_PAIRS, clean_up

    config = config or parse("")
    with clean_up(config, store, request, is_stopped=is_stopped) as work:
        say(LOSS_OF_PAIRS)
        return _confirm_and_run(work.plan(), work.carry_out, config.path, yes=yes)


def _nodes(config: HubConfig, remote: Remote) -> Sequence[str]:
    from crdtsync.hub.operations.errors import Rejected

    nodes = remote.nodes if remote.named else nodes_of(config, remote)
    if len(nodes) > 1 and not remote.named:
        raise Rejected(f"Several nodes have run this file: {', '.join(nodes)}.", hint="Name one with --node.")
    return nodes


def _state(
    config: HubConfig | None, remote: Remote, nodes: Sequence[str], stack: ExitStack
) -> tuple[State | None, StartHub | None]:
    """Return the hub's state if there is one, and for a stopped node a function that runs its hub."""
    from crdtsync.hub import run
    from crdtsync.hub.operations.description import find
    from crdtsync.hub.store import state
    from crdtsync.storage.directory import check_marker

    directory = Path(nodes[0]) if len(nodes) == 1 and Path(nodes[0]).is_dir() else None
    if not nodes or (directory is not None and not check_marker(directory)):
        return None, None
    node = None if directory is None else _opened(directory, stack)
    holder = node or stack.enter_context(remote.client(nodes))
    store = find(holder) if config is None else state.State(holder, config.hub.bucket)
    if not store.check_format() or store.rows.get(state.CONFIG) is None:
        return None, None
    say(f"The hub's state is at {safe(', '.join(nodes))}.")
    return store, None if node is None else partial(run, node)


def _opened(directory: Path, stack: ExitStack) -> Any:
    """Return None if the node is running."""
    import crdtsync
    from crdtsync.node.role import remembered

    try:
        return stack.enter_context(crdtsync.open(directory, **remembered(directory)))
    except StoreInUse:
        return None


def _refuse_stopped_member(store: State, directory: str) -> None:
    from crdtsync.hub.operations.errors import Rejected

    if len(store.node.members()) > 1:
        raise Rejected(
            f"{directory} belongs to a cluster or has workers, so its state alone may be out of date.",
            hint="Start the nodes, and run this command again.",
        )


def _no_state(remote: Remote) -> CrdtsyncError:
    from crdtsync.hub.operations.errors import NotFound

    lost = "If it is lost, --force removes the whole hub by the names of its objects."
    if remote.named:
        return NotFound(f"No hub has run at {', '.join(remote.nodes)}.", hint=f"Name the hub's directory. {lost}")
    return NotFound("No node that has run this file was found.", hint=f"Pass its directory with --node DIR. {lost}")


def _plan_lines(plan: Row, file: Path) -> Iterator[str]:
    yield f"This removes {'the whole hub' if plan['whole'] else 'a part of the hub'}. All rows stay."
    if plan["delivers"]:
        yield "Pending changes are delivered first. Later ones reach no other system."
    if plan["edits_file"]:
        yield f"{file} is changed accordingly."
    for system in plan["systems"]:
        yield from ("", f"In {system['name']}:")
        yield from (f"  {step}" for step in system["steps"])
        yield from _remarks(system)
        if not (system["remove"] or system["stays"] or system["error"]):
            yield "  Nothing needs to be undone."
    yield from ["", *(f"Note: {text}" for text in plan["notes"])] if plan["notes"] else []


def _remarks(system: Row) -> Iterator[str]:
    """Objects with the same reason share a line."""
    for heading, key in (("Stays", "stays"), ("Not restored exactly", "caveats")):
        for reason in dict.fromkeys(each["reason"] for each in system[key]):
            objects = ", ".join(each["object"] for each in system[key] if each["reason"] == reason)
            yield f"  {heading}: {objects}. {reason}"
    if system["error"]:
        yield f"  Error: {system['error']}"


def _outcome_lines(outcome: Row, *, is_whole: bool) -> Iterator[str]:
    yield from (f"Not delivered: {text}" for text in outcome["undelivered"])
    yield from outcome["notes"]
    for system in outcome["systems"]:
        yield f"Removed from {system['name']}: {plural(len(system['removed']), 'object')}."
        if system["remove"]:
            yield f"  Still there: {', '.join(system['remove'])}."
        yield from _remarks(system)
    if not outcome["complete"]:
        yield "The removal is not finished. Correct the error and run this command again, or pass --force to give up."
    elif any(system["error"] for system in outcome["systems"]):
        yield "The rest was given up. To remove it later, keep the hub's directory and run this command again."
    elif is_whole:
        yield "The hub is removed. You can stop its node, and delete the directory if it holds nothing else of yours."
    else:
        yield "Done."
