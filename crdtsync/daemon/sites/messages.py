"""The request of an invited site and the office's answer, which are sent as MessagePack."""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from crdtsync.hub.schema.setup.site_admission import Arrival
from crdtsync.hub.schema.setup.site_contents import Contents
from crdtsync.hub.spec import Naming
from crdtsync.hub.store.sites import DatabaseType, SharedFile

ADOPTION_SECONDS = 60.0  # for which the office waits until its hub has the site


class Request(Struct):
    signing_request: bytes
    type: DatabaseType
    accepts: bool = False  # otherwise the site only asks what it would get
    contents: Contents | None = None  # of its database, once it knows the tables.  A site that has a node sends none
    force: bool = False  # see `admit`
    has_series: bool = False  # its MySQL server leaves ids for other databases
    is_edge: bool = False  # its release runs a site as an edge node


class Refusal(Struct, tag=True):
    message: str
    hint: str


class Offer(Struct, tag=True):
    system: str
    bucket: str
    cluster: dict[str, Any]  # the settings on which all members must agree
    shared: SharedFile  # as it is with the site
    is_known: bool  # the site has accepted with this key before
    authorities: bytes  # the office's tls_ca
    certificate: str = ""  # once it accepts
    arrival: Arrival | None = None  # if the request has had contents
    renames: list[Naming] = []  # in the office's database whose tables the site gets
    notes: list[str] = []  # for the person who starts the site
    has_relay: bool = False  # the office's release serves such a site
