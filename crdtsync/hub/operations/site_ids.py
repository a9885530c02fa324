"""Tells the people who invite a site and who start it whether its rows have the same ids as the office's."""

from __future__ import annotations

from crdtsync.hub.config.ids import is_local
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.sites import Site

MEANING = (
    "Foreign keys stay right. But a number that is printed on a receipt, or is part of a text or a link, can name "
    "another row at another site."
)
OWN_OFFSET = "auto_increment_increment = 10, and an auto_increment_offset that no other site has"
SAME_INCREMENT = "the office's auto_increment_increment, and an auto_increment_offset that no other site has"
BROUGHT = (
    "The rows that this database has already keep their ids here. Those whose ids the office has used too can have "
    "other ids at the other sites."
)


def notes_for_invited(source_type: str, *, has_equal_ids: bool) -> list[str]:
    """Return the notes about a site with local ids, whose kind of database is not known yet."""
    if not has_equal_ids or source_type == "sqlite":
        return [f"A row can have another id there than at the office. {MEANING}"]
    settings = OWN_OFFSET if source_type == "postgres" else SAME_INCREMENT
    return [
        "With PostgreSQL, MySQL or MariaDB there, a row has the same id as at the office. With SQLite it can have "
        "another.",
        f"Before the site joins, give a MySQL or MariaDB server {settings}.",
    ]


def notes_for_joined(config: HubConfig, site: Site, *, has_rows: bool) -> list[str]:
    """Return the notes for a site whose database is known.  `config` is the office's file with that site."""
    if not any(flow.inbound and is_local(config, flow.entity) for flow in config.flows_of(site.system)):
        return []
    translated = f"A row can have another id here than at the office. {MEANING}"
    is_unset = site.type == "mysql" and not site.has_series
    if config.systems[site.system].ids:
        equal = "A new row has the same id here as at the office."
        unset = (
            f"{translated} To end that, set this server as `crdtsync hub status` says, before the application writes."
        )
        return [unset if is_unset else equal, *([BROUGHT] if has_rows else [])]
    if is_unset and config.systems[site.source].ids:
        cure = f"give this server {OWN_OFFSET}, invite the site again, and restart it with the new token"
        return [translated, f"For equal ids in the rows that are created from then on, {cure}."]
    return [translated]
