"""Reads the URL of an invited site's database, and checks that database before the site joins."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import cast

from msgspec.structs import replace

from crdtsync.errors import ConfigError
from crdtsync.hub.config.added import at_site
from crdtsync.hub.config.editor import literal
from crdtsync.hub.config.sites import branch
from crdtsync.hub.operations.check import check_system
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.schema.setup.addresses import FORMS, target_address
from crdtsync.hub.schema.setup.connections import connected, in_terms_of_options
from crdtsync.hub.schema.setup.site_admission import STILL_VALID
from crdtsync.hub.schema.setup.site_contents import Contents, has_series, read_contents
from crdtsync.hub.spec import HubConfig, Naming
from crdtsync.hub.store.sites import DatabaseType, SharedFile


class SiteDatabase:
    def __init__(self, url: str, *, insecure: bool) -> None:
        """Raises Rejected, and never quotes the URL."""
        self._address, self._insecure = target_address(url, Path.cwd(), "--database"), insecure
        if self._address.is_lake:
            raise Rejected(f"--database takes a URL such as {FORMS}.")
        self.type = cast(DatabaseType, self._address.type)
        self.url_to_keep = "" if self._address.environment else url  # it is empty if the URL has a secret
        if self._address.file is not None:
            self._address.location = literal(str(self._address.file))
            self.url_to_keep = f"sqlite:///{self._address.file}"

    def own_file(self, node: str, name: str, bucket: str, path: Path | None) -> HubConfig:
        """Return what the site knows of its hub file without the store.  Raises ConfigError."""
        settings = self._address.settings(insecure=self._insecure)
        if self.type == "postgres":
            settings["set_replica_identity"] = True
        given = {"hub": {"bucket": literal(bucket)}, "systems": {name: {**settings, "nodes": [node]}}}
        try:
            return branch.own_file(name, given, path, self._address.environment)
        except ConfigError as error:
            raise ConfigError(in_terms_of_options(error.message, branch.NO_FILE), hint=error.hint) from None


def describe_database(own: HubConfig, shared: SharedFile, renames: Sequence[Naming]) -> Contents:
    """Return what the office has to know of the database.  It changes nothing.  Raises NotFound and ConfigError.

    `renames` are those of the office's database whose tables the site gets.
    """
    namings = [replace(each, system=own.site) for each in renames]
    config, name = at_site(own, shared, namings), own.site
    with connected(config, name, "the site's database") as connector:
        return read_contents(connector, config.flows_of(name), namings)


def server_has_series(own: HubConfig) -> bool:
    """Return the answer of `has_series` for the site's database.  Raises NotFound."""
    with connected(own, own.site, "the site's database") as connector:
        return has_series(connector)


def check_database(own: HubConfig, shared: SharedFile) -> None:
    """Raise Rejected or ConfigError unless a new system could run with the database.  It changes nothing."""
    for finding in check_system(at_site(own, shared), own.site):
        if finding["level"] == "error":
            raise Rejected(f"The hub cannot use this database. {finding['message']}", hint=STILL_VALID)
