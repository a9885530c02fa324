"""Runs the steps of `hub init`: connects to each database, writes the hub file, and collects the steps' notes."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from crdtsync.errors import ConfigError
from crdtsync.hub.config import parse
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.operations.setup import entities, migrations, references, shops
from crdtsync.hub.operations.setup.addresses import Address, addresses, shop_database
from crdtsync.hub.operations.setup.existing_rows import choose_ids
from crdtsync.hub.operations.setup.notes import GUARDS, about_copied_triggers, about_schemas, about_target, loose_ends
from crdtsync.hub.operations.setup.selection import select
from crdtsync.hub.operations.setup.targets import target_of
from crdtsync.hub.operations.setup.text import hub_text, systems_text
from crdtsync.hub.operations.starter import refuse_to_replace
from crdtsync.hub.spec import HubConfig


@dataclass
class Request:
    source: str  # a URL, like each of the targets
    targets: Sequence[str]
    two_way: bool = False
    tables: Sequence[str] = ()  # see `selection.select`
    insecure: bool = False


@dataclass
class Outcome:
    notes: list[str]  # sentences for a person
    passwords: dict[str, str] = field(repr=False)  # by the environment variables that the file needs


def write_hub_file(path: Path, request: Request, *, force: bool = False) -> Outcome:
    """Raises FileThere unless `force` is set, Rejected, NotFound for a database that cannot be read, and OSError."""
    refuse_to_replace(path, force=force)
    if (shop := shops.shop_address(request.source)) is not None:
        return _write_shop_file(path, shop, request)
    everything = addresses(request.source, request.targets, path.parent)
    source = everything[0]
    if request.two_way and any(address.is_lake for address in everything):
        raise Rejected("Delta Lake is only written. Leave --two-way out, or add the lake to the file afterwards.")
    if source.file is not None and not source.file.is_file():
        raise NotFound(f"The database {source.file} does not exist. Correct --from.")
    path.parent.mkdir(parents=True, exist_ok=True)
    with _catalogue(source, path, request) as catalogue:
        selection = select(catalogue, request.tables)
        tables = selection.tables
        left_out = {table.name: reason for table in tables if (reason := entities.obstacle(table))}
        usable = [catalogue.fitted(table) for table in tables if table.name not in left_out]
    notes = [f"Left out {name}: {reason}." for name, reason in left_out.items()] + selection.notes
    if not usable:
        raise Rejected(" ".join([f"{source.name} has no table that the hub can follow.", *notes]))
    has_ranges = all(address.type == "postgres" for address in everything)
    subjects, targets = entities.subjects(usable, two_way=request.two_way, has_ranges=has_ranges), []
    if request.two_way:
        with _connector(source, path, request) as connector:
            assert isinstance(connector, NumbersRows)
            references.declare(subjects, connector.catalogue().tables(), connector.numbering())
    for address in everything[1:]:
        with _connector(address, path, request) as connector:
            targets.append(target_of(address, connector.catalogue().tables(), source, subjects))
            if isinstance(connector, NumbersRows):
                notes += about_copied_triggers(source, address, connector.numbering())
    about_migrations = list(migrations.set_apart(subjects, targets))
    placed = {each.subject.name for target in targets for each in target.placements}
    subjects = [subject for subject in subjects if subject.name in placed or not subject.is_one_way]
    entities.link(subjects)
    written = everything if request.two_way else [each for each in everything[1:] if not each.is_lake]
    systems = systems_text(everything, insecure=request.insecure, written=written)
    passwords = {name: value for each in everything for name, value in each.environment.items()}

    def text() -> str:
        return hub_text(systems, source, selection, subjects, targets, two_way=request.two_way)

    def load() -> HubConfig:
        return parse(text(), path, {**os.environ, **passwords})

    about_rows = choose_ids(source.name, subjects, targets, load) if request.two_way else []
    about_references = references.keep_needed(subjects)
    path.write_text(text(), encoding="utf-8")

    verb = "kept in step with" if request.two_way else "copied to"
    summary = f"Tables of {source.name} that are {verb} {', '.join(each.name for each in everything[1:])}"
    notes = [f"{summary}: {len(subjects)}.", *notes, *about_migrations, *loose_ends(subjects)]
    notes += about_references
    notes += [note for target in targets for note in about_target(target, two_way=request.two_way)]
    notes += about_schemas(source, targets)
    notes += about_rows
    notes += [GUARDS.format(", ".join(each.name for each in written))] if written else []
    return Outcome(notes, passwords)


def _write_shop_file(path: Path, shop: shops.ShopAddress, request: Request) -> Outcome:
    if len(request.targets) > 1 or request.two_way or request.tables:
        raise Rejected("A shop takes one --to, and neither --two-way nor --tables. Edit `parts` in the file instead.")
    database = shop_database(request.targets[0], shop.name, path.parent)
    system = shops.shop_text(shop, shop.credentials(os.environ), insecure=request.insecure)
    _parsed(system, path, shop.name, os.environ)
    path.parent.mkdir(parents=True, exist_ok=True)
    with _catalogue(database, path, request) as catalogue:
        tables = shops.choose_tables(catalogue)
    systems = [system, systems_text([database], insecure=request.insecure, replica_identity=False)]
    path.write_text(shops.hub_text(systems, shop.name, database.name, tables), encoding="utf-8")
    return Outcome(list(tables.notes(database.name)), database.environment)


def _parsed(text: str, path: Path, system: str, environment: Mapping[str, str]) -> HubConfig:
    """A file with one system.  Raises Rejected, in the terms of the command line."""
    try:
        return parse(text, path, environment)
    except ConfigError as error:
        message = re.sub(rf"^{re.escape(str(path))}(:\d+)?: ", "", error.message)
        message = re.sub(r"`(dsn|url)`", "the URL", message).replace("set insecure = true", "pass --insecure")
        raise Rejected(f"{system}: {message}") from None


@contextmanager
def _catalogue(address: Address, path: Path, request: Request) -> Iterator[Catalogue]:
    with _connector(address, path, request) as connector:
        yield connector.catalogue()


@contextmanager
def _connector(address: Address, path: Path, request: Request) -> Iterator[Connector]:
    text = systems_text([address], insecure=request.insecure)
    config = _parsed(text, path, address.name, {**os.environ, **address.environment})
    try:
        with closing(new_connector(config, address.name)) as connector:
            yield connector
    except Unavailable as error:
        message = f"Cannot read the tables of {address.location}. {config.redact(str(error))}"
        raise NotFound(message, hint="Check the URL. A server must be running, and have the database.") from None
