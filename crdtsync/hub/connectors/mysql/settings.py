"""The keys of a MySQL or MariaDB system."""

from __future__ import annotations

import re
import ssl
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated
from urllib.parse import parse_qsl, unquote, urlsplit

from crdtsync.config import is_loopback
from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.sql.borrower import CONNECTIONS, Connections
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Table
from crdtsync.support.portable import local_sockets

PORT = 3306
PARAMETERS = ("socket", "ssl-mode", "ssl-ca", "ssl-cert", "ssl-key")
ENCRYPTED = ("REQUIRED", "VERIFY_CA", "VERIFY_IDENTITY")
SSL_MODES = ("DISABLED", "PREFERRED", *ENCRYPTED)
URL_FORM = "`url` must have the form mysql://user@host:3306/database"


@dataclass(frozen=True)
class Address:
    """The parts of a URL."""

    host: str
    port: int
    user: str
    password: str = field(repr=False)
    database: str
    parameters: dict[str, str]

    @staticmethod
    def parse(url: str) -> Address:
        """Raises ValueError, which quotes nothing of the URL: any part may be a piece of an unescaped password."""
        try:
            parts = urlsplit(url)
            port = parts.port or PORT
        except ValueError:
            raise ValueError(f"{URL_FORM}. Put a password with special characters into `password`") from None
        database = unquote(parts.path.removeprefix("/"))
        if parts.scheme not in ("mysql", "mariadb") or not database or "@" in parts.path or parts.fragment:
            raise ValueError(URL_FORM)
        parameters = {name.replace("_", "-"): value for name, value in parse_qsl(parts.query)}
        if not parameters.keys() <= set(PARAMETERS):
            raise ValueError(f"`url` takes only the parameters {', '.join(PARAMETERS)}")
        if "socket" in parameters and not local_sockets.HAS_UNIX_SOCKETS:
            raise ValueError("`socket` in `url` names a Unix socket, and those do not work on Windows. Give a host")
        user, password = unquote(parts.username or ""), unquote(parts.password or "")
        address = Address(parts.hostname or "127.0.0.1", port, user, password, database, parameters)
        if address.ssl_mode not in SSL_MODES:
            raise ValueError(f"`ssl-mode` in `url` must be one of {', '.join(SSL_MODES)}")
        return address

    @property
    def is_local(self) -> bool:
        return "socket" in self.parameters or is_loopback(self.host)

    @property
    def ssl_mode(self) -> str:
        if "ssl-mode" in self.parameters:
            return self.parameters["ssl-mode"].upper().replace("-", "_")
        if "ssl-ca" in self.parameters:
            return "VERIFY_IDENTITY"
        if "ssl-cert" in self.parameters:
            return "REQUIRED"
        return "DISABLED" if self.is_local else "PREFERRED"

    def file(self, parameter: str, folder: Path) -> str | None:
        return str(folder / self.parameters[parameter]) if parameter in self.parameters else None

    def tls_context(self, folder: Path) -> ssl.SSLContext | None:
        """None unless encryption is required.  Raises OSError for a file that cannot be used."""
        if self.ssl_mode not in ENCRYPTED:
            return None
        context = ssl.create_default_context(cafile=self.file("ssl-ca", folder))
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the certificates that MySQL makes for itself fail it
        context.check_hostname = self.ssl_mode == "VERIFY_IDENTITY"
        if self.ssl_mode == "REQUIRED" and "ssl-ca" not in self.parameters:
            context.verify_mode = ssl.CERT_NONE
        if certificate := self.file("ssl-cert", folder):
            context.load_cert_chain(certificate, self.file("ssl-key", folder), password="")
        return context


class Settings(Table, kw_only=True):
    url: Annotated[
        str,
        about(
            "`mysql://user@host:3306/database`, or the same with `mariadb://`. The URL may have the parameters "
            "`ssl-mode`, `ssl-ca`, `ssl-cert`, `ssl-key` and `socket`. Connect to the primary, and not through a "
            "proxy that shares sessions between clients."
        ),
    ]
    password: Annotated[str, about("The password. It overrides a password in `url`.")] = ""
    mark: Annotated[
        str,
        about(
            "The label by which the hub recognises its own writes in the binary log. Two hubs that write to one "
            "database need different labels.",
            default="the system's name",
        ),
    ] = ""
    timeout: Annotated[
        Seconds,
        about(
            "How long a statement may run, how long the hub waits for a lock, and how long a connection may go "
            "without an answer from the server."
        ),
    ] = Seconds(30)
    connections: Connections = CONNECTIONS
    insecure: Annotated[
        bool,
        about(
            "Allows a connection that may be unencrypted to a host other than loopback. Otherwise such a host "
            "needs an `ssl-mode` of `REQUIRED`, `VERIFY_CA` or `VERIFY_IDENTITY`."
        ),
    ] = False

    def __post_init__(self) -> None:
        if not re.fullmatch(r"[A-Za-z0-9_-]{0,64}", self.mark):
            raise ValueError("`mark` takes up to 64 letters, digits, - and _")
        address = Address.parse(self.url)
        if not (address.is_local or self.insecure or address.ssl_mode in ENCRYPTED):
            raise ValueError(
                "`url` allows plaintext beyond this machine. Add ?ssl-mode=VERIFY_IDENTITY (or REQUIRED) to it, "
                "or set insecure = true"
            )
