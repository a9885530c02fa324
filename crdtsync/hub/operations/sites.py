"""The sites in the status: when each was last heard, what waits for it, and which release it runs."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.reading import Row, instant
from crdtsync.hub.store import sites as registry
from crdtsync.hub.store.inventory import removed_sites
from crdtsync.hub.store.state import PARTITION_BUCKETS, State
from crdtsync.hub.tasks.lifecycle import alerts
from crdtsync.hub.tasks.lifecycle.alerts import Alert
from crdtsync.hub.tasks.lifecycle.phases import Phase

AWAY = ("silent", "stopped", "expected")  # the states of a site whose systems nobody runs
COMPARE_TABLES = "To find them all, compare the site's table with the office's."  # `reconcile` cannot read it
REACH_OFFICE = "Repair the network link to the office, or have its node started. This site can work meanwhile."


def systems_by_site(hub: Description) -> dict[str, list[str]]:
    """Return the systems that only one node may run, by that node."""
    pinned = (name for name, system in hub.systems.items() if len(system.get("nodes", ())) == 1)
    return grouped(pinned, lambda name: hub.systems[name]["nodes"][0])


def is_removed_here(store: State, hub: Description) -> bool:
    """Return whether the node that answers is a site that has been removed."""
    return removed_sites.is_this_node(store, systems_by_site(hub).get(store.writer, ()))


def add_sites(store: State, hub: Description, beats: dict[str, Row], found: Row) -> None:
    """Give a status its `sites`, and one warning for each that is away, in place of all that follows from that."""
    entries, now = registry.load_all(store), store.clock.time()
    flows = grouped((row for row in found["flows"] if row["direction"] == "out"), lambda row: row["system"])
    sites = [_site(node, own, beats.get(node), flows, now) for node, own in systems_by_site(hub).items()]
    invited = (name for name, each in entries.items() if each.state == "invited" and each.expires > now)
    sites += [_site(name, [], None, flows, now) | {"state": "invited"} for name in invited]
    is_main = not store.name.startswith(PARTITION_BUCKETS)
    found["sites"] = sites if len({*beats, *(site["name"] for site in sites)}) > 1 and is_main else []
    away = {site["name"]: site for site in found["sites"] if site["state"] in AWAY}
    is_invited = {system: name in entries for name, site in away.items() for system in site["systems"]}
    for row in (row for system in is_invited for row in flows.get(system, ())):  # its copy stays usable meanwhile
        row["ready"] = row["phase"] in (Phase.FOLLOWING, Phase.CATCHING_UP)

    def is_explained(alert: Row) -> bool:
        kind = alerts.KINDS.get(alert["condition"], alerts.SETUP)
        if kind is alerts.NOT_RUN:  # for a system of the file it stays a problem, on which released checks rely
            return is_invited.get(alert["system"], False)
        if kind is alerts.SILENT_NODE:
            return alert["subject"] in away
        return kind.follows_outage and alert["system"] in is_invited

    offices = registry.office_nodes(store) if entries else ()
    found["alerts"] = [alert for alert in found["alerts"] if not is_explained(alert)]
    of_sites = {each.system for each in entries.values()}
    for alert in found["alerts"]:
        if alert["condition"] == alerts.DRIFT.name and alert["system"] in of_sites:
            alert["remedy"] = COMPARE_TABLES
    found["alerts"] += [_warning(site, is_office=name in offices).as_row() for name, site in away.items()]
    members = (name for name, each in entries.items() if each.state == "joined" and name in beats)
    holding_all = [_holds_all(name, entries[name].system) for name in members if not beats[name].get("is_edge")]
    found["alerts"] += [alert.as_row() for alert in (*_refusals(store), *holding_all)]


def _holds_all(name: str, system: str) -> Alert:
    text = (
        f"The site {name} has the rows of all sites in its files, as in 0.7.0. Upgrade the office, and then restart "
        "that site with this release while it can reach the office."
    )
    return alerts.SETUP.alert(text, system, "member")


def _refusals(store: State) -> Iterator[Alert]:
    """Yield one warning for each site with changes that the office has not taken."""
    for system, rows in grouped(store.rows.items(registry.REFUSED), lambda row: row[0].partition("/")[0]).items():
        more = f" It has refused {len(rows) - 1:,} more." if len(rows) > 1 else ""
        yield alerts.SETUP.alert(rows[0][1] + more, system, "refused")


def _site(node: str, systems: list[str], beat: Row | None, outbound: dict[str, list[Row]], now: float) -> Row:
    flows = [row for system in systems for row in outbound.get(system, ())]
    lags = [row["lag"] for row in flows if row["lag"] is not None]
    contact = None if beat is None else beat.get("contact", beat["time"])
    return {
        "name": node,
        "state": "expected" if beat is None else beat["state"],
        "systems": systems,
        "last_contact": None if contact is None else instant(contact),
        "contact_age": None if contact is None else round(max(now - contact, 0), 3),
        "backlog": None if flows and not lags else sum(lags),
        "release": None if beat is None else beat.get("release", "before 0.6.0"),
    }


def absence(site: Row) -> str:
    """Say since when a site has been away, and what waits for it."""
    if site["last_contact"] is None:
        return f"The site {site['name']} has not started its hub yet."
    waiting = "" if site["backlog"] is None else f" Changes that wait for it: {site['backlog']:,}."
    return f"The site {site['name']} has been {site['state']} since {site['last_contact'][:19]}Z.{waiting}"


def _warning(site: Row, *, is_office: bool) -> Alert:
    """The office has the hub file, and the branches cannot do without it."""
    remedy = REACH_OFFICE if is_office else alerts.ABSENT_SITE.remedy.replace("NAME", site["name"])
    return alerts.ABSENT_SITE.alert(absence(site), site["systems"][0], site["name"], remedy)
