"""Decides whether a site can be invited, and what its entry in the registry is."""

from __future__ import annotations

from itertools import chain, count

from msgspec.structs import replace

from crdtsync.hub.config.checks import NAME
from crdtsync.hub.config.editor import as_list
from crdtsync.hub.config.flow_groups import EVERY_ENTITY
from crdtsync.hub.config.subsets import condition_of
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.operations.description import describe
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.operations.site_ids import notes_for_invited
from crdtsync.hub.rules.subsets.shape import lack_of_columns
from crdtsync.hub.spec import STORE
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.inventory import usage
from crdtsync.hub.store.sites import SharedFile, Site
from crdtsync.hub.store.state import State

STEM_MAX = 35  # characters of a system's name before its number
ABOUT_IDS = {
    "ranges": 'Its database must be PostgreSQL, since the file has ids = "ranges".',
    "interleaved": 'The file has ids = "interleaved", which SQLite cannot keep to. Before the site\'s application '
    "starts, give a MySQL or MariaDB server the settings that `crdtsync hub status` shows once it has joined.",
}


def entry_for(store: State, name: str, where: str | None, source: str | None, members: set[str]) -> Site:
    """Return a site's entry, still without an invitation.  It stores nothing.  Raises Rejected.

    A site that is invited again keeps the condition and the source that are None.  `members` are those of the cluster.
    """
    shared, before = sites.load_file(store), sites.load(store, name)
    if shared.obstacle:
        raise Rejected(shared.obstacle)
    if not NAME.fullmatch(name) or name == STORE:
        raise Rejected(f"Choose another name than {name!r}: up to 40 letters, digits, _ and -, and not `store`.")
    site = Site(name, system=_unused_system(store, name)) if before is None or before.state == "removed" else before
    if site.state != "joined" and (name in shared.document["systems"] or name in members):
        raise Rejected(f"A system or a node has the name {name} already. Choose another for the site.")
    if site.state == "joined" and source not in (None, site.source):
        raise Rejected(f"{name} has joined with the tables of {site.source}. Leave --from out.")
    if where:
        _check_condition(store, where)
    return replace(site, where=site.where if where is None else where, source=_source(shared, source or site.source))


def _unused_system(store: State, name: str) -> str:
    """Return a name that no system has had.  An empty database under an old one would read as deletions."""
    taken = {site.system for site in sites.load_all(store).values() if site.state != "removed" or site.certificates}
    taken |= {*usage.load_all(store), *describe(store).systems}
    return next(each for each in chain([name], (f"{name[:STEM_MAX]}_{n}" for n in count(2))) if each not in taken)


def _check_condition(store: State, where: str) -> None:
    try:
        condition_of(where)
    except ValueError as error:
        raise Rejected(f"--where: {error}") from None
    if lack := lack_of_columns(store, describe(store).flows, where):
        raise Rejected(f"--where: {lack}")


def _source(shared: SharedFile, given: str) -> str:
    readers = (flow for flow in shared.document["flows"] if flow["direction"] != "out" and not flow.get("table_like"))
    sources = list(dict.fromkeys(flow["system"] for flow in readers))
    if not sources:
        hint = "`crdtsync hub init --from URL --two-way` writes a file for an office."
        raise Rejected("The hub reads no database whose tables a site could get.", hint=hint)
    if given not in sources and (given or len(sources) > 1):
        raise Rejected(f"Name the database whose tables the site gets with --from: {', '.join(sources)}.")
    return given or sources[0]


def notes_about(store: State, site: Site) -> list[str]:
    """Return what the person who invites a site should know."""
    shared, notes = sites.load_file(store), []
    flows = [flow for flow in shared.document["flows"] if flow["system"] == site.source]
    if all(flow["direction"] != "both" for flow in flows):
        notes.append(f'{site.name} only gets a copy, since no flow of {site.source} has direction = "both".')
    else:
        kinds = {entity.ids for entity in describe(store).entities.values()}
        notes += [text for kind, text in ABOUT_IDS.items() if kind in kinds]
        if "local" in kinds:
            source_type = shared.document["systems"][site.source]["type"]
            notes += notes_for_invited(source_type, has_equal_ids=shared.has_equal_ids)
    named = {name for flow in flows for name in as_list(flow["entity"])}
    excepted = {name for flow in flows for name in flow.get("except", ())}
    read = {flow.entity for flow in describe(store).flows if flow.system == site.source and flow.inbound}
    if left_out := sorted((read & excepted if EVERY_ENTITY in named else read) - named):
        notes.append(f"It does not get {listed(left_out)}, whose flows cannot be shared.")
    needed = [".".join(keys) for keys in shared.withheld]
    needed += ["hub.pii_key"] if store.rows.get(state.KEY_CHECK) is not None else []
    if needed:
        notes.append(f"These keys are not shared, so pass them there in a file, with --hub: {listed(needed)}.")
    return notes
