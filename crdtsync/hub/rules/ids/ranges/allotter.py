"""Chooses the ranges of the systems whose nodes do not reach the source.

Sites that chose their own would take the same one whenever they get a new table together, or cannot see each other.
So the source's node stores each first claim, which only its system changes from then on.  It also keeps a spare range
for a system that has used most of its own.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.hub.config.reach import always_reaches
from crdtsync.hub.rules.ids.ranges.claims import Claims
from crdtsync.hub.rules.ids.ranges.counters import Counter, has_ranges, table_flows
from crdtsync.hub.rules.ids.ranges.division import Claim, Division
from crdtsync.hub.spec import HubConfig

SPARE_AT = 0.5  # the share of a range that is used


def spare_name(system: str) -> str:
    """Return the name under which a system's next range is claimed."""
    return f"{system}/spare"


def rows_name(system: str) -> str:
    """Return the name of the claim for the ids that a system's rows get in the databases with ranges."""
    return f"{system}/rows"


def needs_range_for_rows(config: HubConfig, system: str) -> bool:
    """Return whether the system needs that claim; see `rules/ids/assigned_ids.py`."""
    places = {frozenset(each.nodes) for each in config.systems.values() if each.ids == "ranges"}
    is_spread = len(places) > 1 and not config.systems[system].ids
    return is_spread and any(flow.inbound for flow in table_flows(config, system))


def sites_of(config: HubConfig, source: str) -> list[str]:
    """Return the names of the claims that the source's node allots."""
    far = (name for name in config.systems if not always_reaches(config, name, source))
    with_sequences = (name for name in far if config.systems[name].type not in ("mysql", "sqlite"))
    ranged = [name for name in with_sequences if any(has_ranges(config, flow) for flow in table_flows(config, name))]
    return ranged + [rows_name(name) for name in config.systems if needs_range_for_rows(config, name)]


def allot(config: HubConfig, stored: Claims, source: str, sites: list[str], counters: Iterable[Counter]) -> None:
    """`counters` are those of the source, which has claimed its own ranges."""
    for counter in counters:
        claims = stored.of(counter.labels)
        division = Division(counter.floor, claims, config.systems)
        for site in sites if source in claims else ():
            name, base = _wanted(division, claims, site, claims[source])
            if base is not None:
                claims[name] = Claim(base, base, claims[source].ceiling)
                stored.put(counter.labels, name, claims[name])
                division = Division(counter.floor, claims, config.systems)
    stored.note_allotted(sites)


def _wanted(division: Division, claims: dict[str, Claim], site: str, of_source: Claim) -> tuple[str, int | None]:
    """Return the name and the base of a new claim.  The base is None if none is needed or free."""
    if (own := claims.get(site)) is None:
        return site, division.free_base(division.ceiling(of_source))
    if unused_spare(claims, site) or own.reached < division.span(own).at(SPARE_AT):
        return site, None
    free, span = division.next_span(own), division.span(own)
    return spare_name(site), free.base if free and not span.base < free.base < span.end else None


def unused_spare(claims: dict[str, Claim], system: str) -> Claim | None:
    spare, own = claims.get(spare_name(system)), claims[system]
    return spare if spare and spare.base not in (own.base, *(base for base, _ in own.former)) else None
