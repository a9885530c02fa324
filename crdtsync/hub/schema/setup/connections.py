"""Connects to the databases of `hub init`, and puts failures into the terms of its command line."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

from crdtsync.errors import ConfigError
from crdtsync.hub.config import parse
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.schema.setup.addresses import Address
from crdtsync.hub.schema.setup.text import systems_text
from crdtsync.hub.spec import HubConfig


def parse_system(text: str, path: Path, system: str, environment: Mapping[str, str]) -> HubConfig:
    """Read a file with one system.  Raises Rejected."""
    try:
        return parse(text, path, environment)
    except ConfigError as error:
        raise Rejected(f"{system}: {in_terms_of_options(error.message, path)}") from None


def in_terms_of_options(message: str, path: Path) -> str:
    """Return a message about a system of the file at `path` as one about the command line."""
    message = re.sub(rf"^{re.escape(str(path))}(:\d+)?: ", "", message)
    return re.sub(r"`(dsn|url)`", "the URL", message).replace("set insecure = true", "pass --insecure")


@contextmanager
def connected_to(address: Address, path: Path, *, insecure: bool) -> Iterator[Connector]:
    """For a database that no file has yet.  Raises Rejected and NotFound."""
    text = systems_text([address], insecure=insecure)
    config = parse_system(text, path, address.name, {**os.environ, **address.environment})
    with connected(config, address.name, address.location) as connector:
        yield connector


@contextmanager
def connected(config: HubConfig, system: str, location: str = "") -> Iterator[Connector]:
    """For a system of a file.  Raises NotFound."""
    try:
        with closing(new_connector(config, system)) as connector:
            yield connector
    except Unavailable as error:
        message = f"Cannot read the tables of {location or system}. {config.redact(str(error))}"
        raise NotFound(message, hint="Check the URL. A server must be running, and have the database.") from None
