"""Chooses how an office with `equal_ids` and its invited sites keep their new ids apart.

The entities keep local ids, so that any database can still join.  The systems that take part get the key `ids`, with
which a row has the same id in all of them; see `rules/ids/equal_ids.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from crdtsync.hub.config.ids import counts_in_ranges
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.sites import Site

SystemIds = Literal["", "ranges", "interleaved"]


def ids_of_systems(own: HubConfig, joined: Sequence[Site]) -> dict[str, SystemIds]:
    """Return the key `ids` of each system that takes part, among those of the office's own file and of the sites.

    A MySQL server counts on from its highest id and cannot keep to a range.  So with one of them, all interleave.
    """
    served = [site for site in joined if _has_equal_ids(own, site.source)]
    if not served:
        return {}
    office = {site.source for site in served} | {name for name, system in own.systems.items() if system.ids}
    sites = [site for site in served if _takes_part(own, site)]
    needs_series = any(own.systems[name].ids == "interleaved" or not counts_in_ranges(own, name) for name in office)
    ids: SystemIds = "interleaved" if needs_series or any(site.type == "mysql" for site in sites) else "ranges"
    return dict.fromkeys([*office, *(site.system for site in sites)], ids)


def _has_equal_ids(own: HubConfig, source: str) -> bool:
    return own.hub.equal_ids and own.systems[source].type in ("postgres", "mysql", "mariadb")


def _takes_part(own: HubConfig, site: Site) -> bool:
    """A MySQL server with its default settings is no reason to alter the sequences of a PostgreSQL office."""
    if site.type == "mysql":
        return site.has_series or not counts_in_ranges(own, site.source)
    return site.type == "postgres"
