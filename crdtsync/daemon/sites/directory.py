"""Keeps what a site has got for its invitation in DIR/site.  The password of its database is never stored."""

from __future__ import annotations

from operator import methodcaller
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from crdtsync.config import site_buckets
from crdtsync.daemon.settings.sources import Effective, Given, effective, from_table
from crdtsync.errors import ConfigError
from crdtsync.storage.directory import Directory
from crdtsync.storage.util.atomic_file import write_atomically
from crdtsync.support.portable import sync_directory

if TYPE_CHECKING:
    from crdtsync.hub import HubConfig

FOLDER = "site"
AUTHORITIES, CERTIFICATE, KEY, MEMBERSHIP = "ca.crt", "node.crt", "node.key", "site.json"
WAYS = "--database, --database-file or CRDTSYNC_DATABASE"


class Membership(msgspec.Struct):
    """The content of site.json, which exists once the site has joined."""

    name: str
    invitation: str  # the id of the last one that it has used
    office: str  # the address that it dials
    system: str = ""
    bucket: str = ""
    cluster: dict[str, Any] = {}
    type: str = ""  # of its database
    url: str = ""  # likewise.  Empty if it has a secret
    insecure: bool = False
    hub_file: str = ""  # the absolute path of its own
    needs_review: bool = False  # it has joined with rows, and its hub may not start before their plan is accepted
    is_edge: bool = False  # false for a site of 0.7.0, whose node is a member; see `handover.py`

    @property
    def own_bucket(self) -> str:
        return site_buckets(self.name)[0] if self.is_edge else self.bucket


def load(directory: Path) -> Membership | None:
    """Return None unless a site has joined with this directory.  Raises ConfigError."""
    path = directory / FOLDER / MEMBERSHIP
    try:
        return msgspec.json.decode(path.read_bytes(), type=Membership)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except msgspec.DecodeError as error:
        raise ConfigError(f"{path} is damaged: {error}.", hint="Delete it, and start with a new invitation.") from None


def write(directory: Path, files: dict[str, bytes], *, replaces: bool = True) -> None:
    """Write files durably and in their order.  Raises StoreInUse, FileThere, DiskFull and OSError."""
    locked = Directory(directory)
    try:
        (directory / FOLDER).mkdir(mode=0o700, exist_ok=True)
        sync_directory(directory)
        for name, data in files.items():
            write_atomically(directory / FOLDER / name, replaces, methodcaller("write", data))
    finally:
        locked.close()


def save(directory: Path, site: Membership) -> None:
    write(directory, {MEMBERSHIP: msgspec.json.encode(site)})


def node_settings(directory: Path, site: Membership, given: list[Given]) -> Effective:
    """Return the settings of a site's node, which dials the office and opens no port unless one is `given`."""
    folder = directory / FOLDER
    files = {"tls_ca": AUTHORITIES, "tls_cert": CERTIFICATE, "tls_key": KEY}
    values = {"name": site.name, "join": [site.office], "listen": "", "serve": "", "cluster": site.cluster}
    values |= {"role": "edge", "buckets": list(site_buckets(site.name))} if site.is_edge else {}
    values |= {key: str(folder / name) for key, name in files.items()}
    return effective([*from_table(values, str(folder / MEMBERSHIP)), *given])


def hub_config(site: Membership, url: str = "", hub_file: Path | None = None, *, insecure: bool = False) -> HubConfig:
    """Return the site's own part of its hub file; `with_additions` adds the rest.  Raises ConfigError and Rejected."""
    from crdtsync.hub.schema.setup.site_database import SiteDatabase

    if not (url or site.url):
        text = f"The site {site.name} needs the URL of its database, since it stores no password."
        raise ConfigError(text, hint=f"Pass it with {WAYS}.")
    database = SiteDatabase(url or site.url, insecure=insecure or site.insecure)
    if database.type != site.type:
        raise ConfigError(f"{site.name} has joined with a {site.type} database.", hint="Pass that one's URL.")
    return database.own_file(
        site.name, site.system, site.own_bucket, hub_file or (Path(site.hub_file) if site.hub_file else None)
    )
