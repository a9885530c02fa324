"""Turns database URLs into the systems of a hub file.  A password becomes an environment variable."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import parse_qsl, unquote

from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.schema.setup.names import NAME_LENGTH_MAX, Names, plain_name
from crdtsync.hub.spec import STORE

TYPES = {
    "postgresql": "postgres",
    "postgres": "postgres",
    "mysql": "mysql",
    "mariadb": "mysql",
    "sqlite": "sqlite",
    "delta": "delta",
}
LOCATION_KEYS = {"postgres": "dsn", "mysql": "url", "sqlite": "path", "delta": "path"}
FORMS = "postgresql://user@host/database, mysql://user@host/database or sqlite:///file.db"
LAKE_FORMS = "delta:///folder or delta+s3://bucket/prefix"
# The keys of a lake on S3, with the variables that AWS's own tools read.
S3_PARAMETERS = {"endpoint_url": "AWS_ENDPOINT_URL", "region": "AWS_REGION"}
S3_CREDENTIALS = {name: f"AWS_{name.upper()}" for name in ("access_key_id", "secret_access_key", "session_token")}
SERVER = re.compile(r"(?:(?P<user>[^:/?]*)(?::(?P<password>[^/?]*))?@)?(?P<host>[^/?@]*)/?(?P<database>[^/?@]*)")
HOST = re.compile(r"(\[[^\]]*\]|[^:,]*)(:(\d+|\$\{\w+\}))?")
VARIABLE = re.compile(r"\$\{\w+\}")


@dataclass
class Address:
    scheme: str
    location: str  # the URL without secrets, or the path of a file as the hub file has it
    database: str  # its name
    file: Path | None = None
    secrets: dict[str, str] = field(default_factory=dict, repr=False)  # by the URL's name for each
    name: str = ""  # of the system
    further: dict[str, str] = field(default_factory=dict)  # keys of the system

    @property
    def type(self) -> str:
        return TYPES[self.scheme]

    @property
    def is_lake(self) -> bool:
        return self.type == "delta"

    def _variable(self, secret: str) -> str:
        return f"{self.name}_{secret}".upper()

    @property
    def environment(self) -> dict[str, str]:
        """The variables that a person has to export.  Those that the URL itself names are exported already."""
        return {self._variable(name): value for name, value in self.secrets.items() if not VARIABLE.fullmatch(value)}

    def settings(self, *, insecure: bool) -> dict[str, str | bool]:
        """Return the settings for the system's `[systems.NAME]` table."""
        shown = {
            name: value if VARIABLE.fullmatch(value) else f"${{{self._variable(name)}}}"
            for name, value in self.secrets.items()
        }
        password, location = shown.pop("password", ""), self.location
        for name, variable in shown.items():
            location += f"{'&' if '?' in location else '?'}{name}={variable}"
        settings: dict[str, str | bool] = {"type": self.type, LOCATION_KEYS[self.type]: location, **self.further}
        if password:
            settings["password"] = password
        if insecure and self.file is None:
            settings["insecure"] = True
        return settings


def addresses(source: str, targets: Sequence[str], folder: Path) -> list[Address]:
    """The source first.  `folder` is that of the hub file.  Raises Rejected, and never quotes a URL."""
    found = [
        _address(source, "--from", folder),
        *(target_address(url, folder) for url in targets),
    ]
    if len({each.file or (each.type, each.location.partition("://")[2]) for each in found}) < len(found):
        raise Rejected("Two of the URLs name the same database. Give each database once.")
    names, uses = Names(NAME_LENGTH_MAX, (STORE,)), Counter(each.database.casefold() for each in found)
    has_distinct_schemes = len({each.scheme for each in found}) == len(found)
    for each in found:
        is_telling = each.database and (uses[each.database.casefold()] == 1 or not has_distinct_schemes)
        each.name = names.take(plain_name(each.database, "db").lower() if is_telling else each.scheme)
    return found


def shop_database(url: str, shop: str, folder: Path) -> Address:
    """The database of the shop whose system is called `shop`.  Raises Rejected."""
    address = _address(url, "--to", folder)
    address.name = Names(NAME_LENGTH_MAX, (STORE, shop)).take(plain_name(address.database, "db").lower())
    return address


def target_address(url: str, folder: Path, option: str = "--to") -> Address:
    """Return a database or a lake, which has no `name` yet.  Raises Rejected."""
    return _lake(url, folder) or _address(url, option, folder)


def _address(url: str, option: str, folder: Path) -> Address:
    scheme, separator, rest = url.partition("://")
    scheme = scheme.lower().partition("+")[0]  # SQLAlchemy's URLs name a driver too
    if scheme == "delta":
        raise Rejected("Delta Lake is only written, and from a database. Give it to --to, and a database to --from.")
    if not separator or scheme not in TYPES:
        shops = " It also takes a shop's address, such as https://shop.example." if option == "--from" else ""
        lakes = f" It also takes Delta Lake, as {LAKE_FORMS}." if option == "--to" else ""
        raise Rejected(f"{option} takes a URL such as {FORMS}.{shops}{lakes}")
    return _file(rest, option, folder) if scheme == "sqlite" else _server(scheme, rest, option)


def _file(rest: str, option: str, folder: Path) -> Address:
    if not rest.startswith("/") or rest.endswith(("/", ":memory:")):
        raise Rejected(f"{option} takes a file as sqlite:///relative/path.db or sqlite:////absolute/path.db.")
    return _on_disk("sqlite", rest, folder)


def _on_disk(scheme: str, rest: str, folder: Path) -> Address:
    path = Path(rest[1:])
    if not path.parent.is_dir() and Path(rest).parent.is_dir():  # an absolute path with one slash too few
        path = Path(rest)
    location = str(path) if path.is_absolute() else os.path.relpath(path.resolve(), folder.resolve())
    return Address(scheme, location.replace("${", "$${"), path.stem, path.resolve())


def _lake(url: str, folder: Path) -> Address | None:
    """None for another kind of URL.  What a bucket's URL leaves out comes from the environment, if that has it."""
    scheme, _, rest = url.partition("://")
    if not scheme.lower().startswith("delta"):
        return None
    if scheme.lower() == "delta" and rest.startswith("/") and rest.strip("/"):
        return _on_disk("delta", rest, folder)
    place, _, query = rest.partition("?")
    given, place = dict(parse_qsl(query)), place.strip("/")
    if scheme.lower() != "delta+s3" or not place or "@" in rest or given.keys() - S3_PARAMETERS.keys():
        raise Rejected(
            f"--to takes Delta Lake as {LAKE_FORMS}, the second with ?endpoint_url=...&region=... if needed. "
            "Put the keys into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY."
        )
    further = {name: os.environ[each] for name, each in S3_PARAMETERS.items() if os.environ.get(each)} | given
    further |= {name: f"${{{each}}}" for name, each in S3_CREDENTIALS.items() if os.environ.get(each)}
    if "endpoint_url" in further and "access_key_id" not in further:
        raise Rejected("An endpoint needs keys. Export AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.")
    return Address("delta", f"s3://{place}", place.rpartition("/")[2], further=further)


def _server(scheme: str, rest: str, option: str) -> Address:
    before, _, query = rest.partition("?")
    parts = SERVER.fullmatch(before)
    if parts is None or not all(HOST.fullmatch(host) for host in parts["host"].split(",")) or _is_cut(query):
        raise Rejected(
            f"{option} takes a URL such as {scheme}://user:password@host:port/database. "
            "In the password, write / as %2F, ? as %3F and % as %25."
        )
    secrets = {"password": unquote(parts["password"])} if parts["password"] else {}
    kept = []
    for parameter in filter(None, query.split("&")):
        name, _, value = parameter.partition("=")
        if unquote(name) == "password":
            secrets["password"] = unquote(value)
        elif re.search("password|secret", name, re.IGNORECASE):
            secrets[plain_name(name, "secret")] = value  # it goes back into the URL
        else:
            kept.append(parameter)
    user = f"{parts['user']}@" if parts["user"] else ""
    location = f"{scheme}://{user}{parts['host']}/{parts['database']}" + (f"?{'&'.join(kept)}" if kept else "")
    return Address(scheme, location, unquote(parts["database"]), secrets=secrets)


def _is_cut(query: str) -> bool:
    """Whether what looks like a query is the rest of a password with a question mark."""
    return any("@" in parameter.partition("=")[0] for parameter in query.split("&"))
