"""Decides at the office whether a site may join with its database, and as which system.  It changes nothing.

| the database                                        | joins as                                                      |
|-----------------------------------------------------|---------------------------------------------------------------|
| has rows, and the mark of this or of a removed site | that system, whose links, position and ids the store has kept |
| has rows of its own, and no such mark               | a new system, whose rows are paired as at any first start     |
| has no rows, and is this site's                     | that system, unless the site has had rows: then it is refused |
| has no rows otherwise                               | a new system                                                  |
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import closing
from typing import Literal, NamedTuple

from msgspec.structs import replace

from crdtsync.errors import InvitationRefused
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.kit.waiting import looks
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.rules.identity import former_sites, known, owners
from crdtsync.hub.rules.identity.former_sites import FormerSite
from crdtsync.hub.schema.setup.site_contents import (
    Contents,
    foreign_entities,
    misfits,
    tables_with_links,
    unrelated_entities,
)
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import sites
from crdtsync.hub.store.first_copies import was_ever_read
from crdtsync.hub.store.inventory import usage
from crdtsync.hub.store.sites import Site
from crdtsync.hub.store.state import State

STILL_VALID = "The invitation is still valid."
MISFITS_NAMED = 5
READING_SECONDS = 20.0  # for which an office that has just started may go on reading its tables

Arrival = Literal["empty", "returning", "with rows"]


class Admission(NamedTuple):
    site: Site  # with the system that it gets
    arrival: Arrival


def admit(config: HubConfig, store: State, site: Site, contents: Contents, *, force: bool = False) -> Admission:
    """`force` admits rows that have nothing in common with the office's.  Raises InvitationRefused."""
    found = contents.identity
    if found is None:
        return Admission(site, "empty")
    if not contents.has_rows:
        return Admission(site, _arrival_without_rows(config, store, site, found))
    if system := _former_system(store, site, found):
        return Admission(replace(site, system=system), "returning")
    if not contents.has_own_rows:
        return Admission(site, "empty")
    is_unheard = _has_run_unheard(store, site, found)
    if not is_unheard:
        _refuse_other_hubs(store, site, found, contents.deliveries)
    _refuse_misfits(config, store, site, contents)
    _await_records(config, store, site)
    if not force and (entities := unrelated_entities(config, store, contents)):
        raise InvitationRefused(
            f"This seems to be another business's database: its rows in {listed(entities)} have nothing in common with "
            "the office's. They would be sent to every other site.",
            hint=f"Check the URL. If they do belong there, repeat this command with --force. {STILL_VALID}",
        )
    return Admission(site, "returning" if is_unheard else "with rows")


def refuse_foreign_rows(config: HubConfig, store: State, site: Site, contents: Contents) -> None:
    """A site pairs its rows only with those of its subset, so it would send any others to the office a second time.

    `config` is the office's file with that site.  Raises InvitationRefused.
    """
    if site.where and (entities := foreign_entities(config, store, site.system, contents)):
        raise InvitationRefused(
            f"This database seems to have rows of the office that are outside its subset, in {listed(entities)}. The "
            "site cannot see those at the office, and would send them there as new rows.",
            hint=f"Delete the rows that do not belong to `{site.where}` from it, or use an empty database. If they are "
            f"different rows with similar values, repeat this command with --force. {STILL_VALID}",
        )


def _arrival_without_rows(config: HubConfig, store: State, site: Site, found: Identity) -> Arrival:
    """Let a site continue with its own empty tables, unless they would read as deletions.  Raises InvitationRefused."""
    before = known.load(store, site.system)
    # An SQLite file that the hub has created gets its first mark only with its first change.
    is_same_file = before is not None and not before.left and owners.is_no_copy(before, found)
    has_mark = site.system in owners.present_systems(store, found) or _has_run_unheard(store, site, found)
    if not (is_same_file or has_mark):
        return "empty"
    if tables := tables_with_links(store, config.flows_of(site.system)):
        raise InvitationRefused(
            f"This is the database of {site.name}, but its tables are empty, and it has had rows in {listed(tables)}. "
            "They would be deleted at every other site.",
            hint=f"Restore the database, and repeat this command. {STILL_VALID} To fill it from the office instead, "
            f"run `crdtsync hub remove FILE --site {site.name} --force` there, and invite the site again.",
        )
    return "returning"


def _former_system(store: State, site: Site, found: Identity) -> str:
    """Return the system that the site continues with this database, if any.  Raises InvitationRefused."""
    present = owners.present_systems(store, found)
    if site.system in present:
        return site.system
    for other in (each for each in sites.load_all(store).values() if each.state == "joined" and each.system in present):
        raise InvitationRefused(
            f"This is the database of the site {other.name}, or a copy of it.",
            hint=f"If that site has lost its directory, invite it again under the name {other.name}. Otherwise give "
            f"{site.name} an empty database. {STILL_VALID}",
        )
    for name in (name for name, system in present.items() if owners.is_no_copy(system, found)):
        raise InvitationRefused(
            f"This is the database that the hub has as the system {name}.",
            hint=f"Pass the URL of the site's own database. {STILL_VALID}",
        )
    usages = usage.load_all(store)
    removed = [name for name in owners.removed_systems(store, found) if name in usages]
    fitting = [name for name in removed if usages[name].type.replace("mariadb", "mysql") == site.type]
    if not fitting or site.state == "joined":
        return ""
    _refuse_other_terms(store, site, fitting[-1])
    return fitting[-1]


def _refuse_other_terms(store: State, site: Site, system: str) -> None:
    """A returning database gets no review, so its invitation must not change which rows it has."""
    former = former_sites.load(store, system, site)
    if former == FormerSite(site.name, site.where, site.source):
        return
    rows = f"the rows with {former.where}" if former.where else "all rows"
    anew = (
        f"To let it join as a new site, whose rows are compared with the office's, run `crdtsync hub remove --system "
        f"{system} --url URL --force` here, and repeat this command. {STILL_VALID}"
    )
    back = (
        f"To bring it back, run `{former.command}` at the office, and use that token. Once it has joined, another "
        "`hub invite --where` changes its rows. "
    )
    namesake = sites.load(store, former.name)
    raise InvitationRefused(
        f"This is the database of the removed site {former.name}, which had {rows} of {former.source}. The invitation "
        "has another name, condition or source.",
        hint=anew if namesake is not None and namesake.state == "joined" else back + anew,
    )


def _has_run_unheard(store: State, site: Site, found: Identity) -> bool:
    """Return whether the site's node has left its mark, and was lost before the office had heard of that."""
    has_mark = any(mark.system == site.system for mark in found.marks)
    return has_mark and site.state == "joined" and known.load(store, site.system) is None


def _refuse_other_hubs(store: State, site: Site, found: Identity, writers: Collection[str]) -> None:
    """A hub that only reads the database, or only writes copies to it, can stay, unless it uses the same name."""
    ours = {each.hub for each in (owners.present_systems(store, found) | owners.removed_systems(store, found)).values()}
    for mark in found.marks:
        if mark.hub not in ours and (mark.hub in writers or mark.system == site.system):
            raise InvitationRefused(
                f"This database belongs to another hub, which has it as the system {mark.system}.",
                hint=f"Check the URL. If that hub no longer uses it, run `crdtsync hub remove --system {mark.system} "
                f"--url URL --force` here, and repeat this command. {STILL_VALID}",
            )


def _await_records(config: HubConfig, store: State, site: Site) -> None:
    """The site's rows are compared with the records, so those have to be complete.  Raises InvitationRefused."""
    flows = [flow.name for flow in config.flows_of(site.source) if flow.inbound and flow.backfill and not flow.dry_run]
    for _ in looks(READING_SECONDS, clock=store.clock):
        if not (flows := [name for name in flows if not was_ever_read(store, name)]):
            return
    hint = f"Repeat this command once `crdtsync hub status` shows there that its backfills are done. {STILL_VALID}"
    raise InvitationRefused(f"The office is still reading {listed(flows)}.", hint=hint)


def _refuse_misfits(config: HubConfig, store: State, site: Site, contents: Contents) -> None:
    flows = [flow for flow in config.flows_of(site.source) if flow.inbound and flow.entity in contents.tables]
    try:
        with closing(Description(config, store, site.source)) as source:
            models = [(flow, source.table(flow.resource)) for flow in flows]
    except Unavailable:
        hint = f"Repeat this command once `crdtsync hub status` shows there that it answers. {STILL_VALID}"
        raise InvitationRefused(f"The office cannot reach its database {site.source}.", hint=hint) from None
    reasons = [text for flow, model in models if model for text in misfits(flow, model, contents.tables[flow.entity])]
    if reasons:
        more = f" There are {len(reasons) - MISFITS_NAMED:,} more." if len(reasons) > MISFITS_NAMED else ""
        raise InvitationRefused(
            f"The tables of this database do not fit the office's. {' '.join(reasons[:MISFITS_NAMED])}{more}",
            hint=f"Check the URL, or migrate them to match and repeat this command. {STILL_VALID}",
        )
