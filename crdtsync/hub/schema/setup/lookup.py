"""Finds the systems of an existing file that a command line names, however it spells their addresses."""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import parse_qsl, unquote

from crdtsync.hub.config.file import VARIABLE
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.schema.setup.addresses import LOCATION_KEYS, Address, target_address
from crdtsync.hub.schema.setup.names import NAME_LENGTH_MAX, Names, plain_name
from crdtsync.hub.spec import STORE, HubConfig

PORTS = {"postgres": "5432", "mysql": "3306"}
THIS_MACHINE = ("127.0.0.1", "[::1]", "::1", "localhost")


def passwords_for(path: Path, urls: Sequence[str]) -> dict[str, str]:
    """Return the passwords in these URLs, by the variables that the file takes them from and that are not set."""
    try:
        systems = tomllib.loads(path.read_text(encoding="utf-8-sig")).get("systems")
    except (OSError, ValueError, RecursionError):  # loading the file says why
        return {}
    found = {}
    for address in _addresses(urls, path.parent):
        for keys in systems.values() if isinstance(systems, dict) else ():
            if isinstance(keys, dict) and keys.get("type") == address.type and "password" in address.secrets:
                variable = VARIABLE.fullmatch(str(keys.get("password")))
                location = _expanded(str(keys.get(LOCATION_KEYS[address.type])))
                if variable and not os.environ.get(variable[2]) and _is_at(address, location, path.parent):
                    found[variable[2]] = _expanded(address.secrets["password"])
    return found


def _addresses(urls: Sequence[str], folder: Path) -> Iterator[Address]:
    for url in urls:
        with suppress(Rejected):  # such as the name of a system
            yield target_address(url, folder)


def address_of(config: HubConfig, system: str) -> Address:
    """Return one that has only the system's name and type."""
    return Address(config.systems[system].type, "", "", name=system)


def system_at(config: HubConfig, text: str, option: str) -> str | None:
    """Return the database or lake of the file that has this name or URL.  Raises Rejected."""
    if text in config.systems:
        if config.systems[text].type not in LOCATION_KEYS:
            raise Rejected(f"{option} takes a database, which {text} is not. Edit its flows in {config.path} instead.")
        return text
    if re.fullmatch(r"[\w-]+", text):
        raise Rejected(f"{option} takes a URL, or one of the systems of {config.path}: {', '.join(config.systems)}.")
    address = target_address(text, config.folder, option)
    for name, system in config.systems.items():
        location = getattr(system.settings, LOCATION_KEYS[address.type]) if system.type == address.type else ""
        if location and _is_at(address, location, config.folder):
            return name
    return None


def target_addresses(config: HubConfig, texts: Sequence[str]) -> list[Address]:
    """Return the address for each `--to`.  One that the file lacks gets a name that is free.  Raises Rejected."""
    found: list[Address] = []
    names, taken = Names(NAME_LENGTH_MAX, (STORE, *config.systems)), {name.casefold() for name in config.systems}
    for text in texts:
        if (system := system_at(config, text, "--to")) is not None:
            found += [] if any(each.name == system for each in found) else [address_of(config, system)]
            continue
        address = target_address(text, config.folder)
        if any(
            each.type == address.type and _is_at(address, _expanded(each.location), config.folder) for each in found
        ):
            raise Rejected("Two of the URLs name the same database. Give each database once.")
        name = plain_name(address.database, "db").lower()
        is_telling = address.database and (name not in taken or address.scheme in taken)
        address.name = names.take(name if is_telling else address.scheme)
        found.append(address)
    return found


def _is_at(address: Address, location: str, folder: Path) -> bool:
    """`location` is that of a system of the same type, without variables."""
    if address.file is not None:
        return (folder / location).resolve() == address.file
    own = _expanded(address.location)
    if address.is_lake:
        return own == location.rstrip("/")
    return _server(own, address.type) == _server(location, address.type)


def _expanded(text: str) -> str:
    return VARIABLE.sub(lambda found: found[0][1:] if found[1] else os.environ.get(found[2]) or found[3] or "", text)


def _server(location: str, kind: str) -> tuple[str, str, str]:
    """Return the host, the port and the database of a URL, or of PostgreSQL's `host=... dbname=...`."""
    if "://" in location:
        place, _, query = location.partition("://")[2].rpartition("@")[2].partition("?")
        server, _, database = place.partition("/")
        host, port = found.groups() if (found := re.fullmatch(r"(.*):(\d+)", server)) else (server, "")
        keys = {"host": unquote(host), "port": port, "dbname": unquote(database), **dict(parse_qsl(query))}
    else:
        keys = {key: value.strip("'") for key, value in re.findall(r"(\w+)\s*=\s*('[^']*'|\S+)", location)}
    host = keys.get("unix_socket") or keys.get("host", "")
    return (
        "localhost" if host in THIS_MACHINE else host.lower(),
        keys.get("port") or PORTS[kind],
        keys.get("dbname", ""),
    )
