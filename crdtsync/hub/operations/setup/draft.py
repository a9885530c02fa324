"""Runs the steps of `hub init`: connects to each database, writes the hub file, and collects the steps' notes."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from crdtsync.errors import ConfigError, FileThere
from crdtsync.hub.config import load as load_file
from crdtsync.hub.config import parse
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.config.ids import is_database
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.operations.setup import entities, migrations, references, shops
from crdtsync.hub.operations.setup.addresses import Address, addresses, shop_database, system_at
from crdtsync.hub.operations.setup.existing_rows import choose_ids
from crdtsync.hub.operations.setup.notes import GUARDS, about_copied_triggers, about_schemas, about_target, loose_ends
from crdtsync.hub.operations.setup.selection import select
from crdtsync.hub.operations.setup.targets import target_of
from crdtsync.hub.operations.setup.text import hub_text, systems_text
from crdtsync.hub.operations.starter import refuse_to_replace
from crdtsync.hub.schema.ids.pairs import PairTable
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
    shop = shops.shop_address(request.source)
    if shop is not None and path.exists() and not force:
        raise FileThere(f"{path} exists already.", hint="Pass --add to add the shop to it, or --force to replace it.")
    refuse_to_replace(path, force=force)
    if shop is not None:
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
    passwords = {name: value for each in everything for name, value in each.environment.items()}
    earlier = _earlier_file(path, passwords)
    with _connector(source, path, request) as connector:
        _keep_ids(subjects, connector, earlier, two_way=request.two_way)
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
    ranged = entities.ranged_systems(everything, earlier, two_way=request.two_way)
    systems = systems_text(everything, insecure=request.insecure, written=written, ranged=ranged)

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


def _earlier_file(path: Path, passwords: Mapping[str, str]) -> HubConfig | None:
    """None if there is none, or it has a mistake."""
    with suppress(ConfigError):
        return load_file(path, {**os.environ, **passwords})
    return None


def _keep_ids(
    subjects: Sequence[entities.Subject], source: Connector, earlier: HubConfig | None, *, two_way: bool
) -> None:
    """Keep the local ids that tables have had, and find the references that local ids need."""
    assert isinstance(source, NumbersRows)
    name, db = source.system.name, source.numbering()
    paired = PairTable(db, name, takes_blocks=lambda: False).resources()
    entities.keep_local_ids(subjects, name, earlier, paired)
    if two_way or any(subject.has_local_ids for subject in subjects):
        references.declare(subjects, source.catalogue().tables(), db)


def add_shop(config: HubConfig, request: Request) -> Outcome:
    """Append a shop to a hub file that has its database.  Raises Rejected, NotFound, ConfigError and OSError."""
    path, shop = config.path, shops.shop_address(request.source)
    if shop is None:
        raise Rejected(f"--add takes a shop as --from. To add a database, edit {path}.")
    if any(map(shop.is_system, config.systems.values())):
        raise Rejected(f"{path} has this shop already, so there is nothing to add. The file is unchanged.")
    if "shop" in config.spelled_out or shop.name in config.systems:
        raise Rejected(f"{path} has a shop already. Give another its own [systems.NAME], and list it in [shop].")
    system, database = _shop_system(path, shop, request), system_at(request.targets[0], config)
    with _connected(config, database, database) as connector:
        tables = shops.choose_tables(connector.catalogue())
        renamed = shops.choose_entities(config, connector.catalogue())
    addition = f"\n{system}\n\n{shops.section_text(shop.name, database, tables, renamed)}\n"
    assert config.written is not None
    parse(config.written.text + addition, path)
    with path.open("a", encoding="utf-8") as file:
        file.write(addition)
    notes = list(tables.notes(database))
    if any(is_database(config, name) for name in config.systems if name != database):
        notes.append("The other databases do not get the shop's tables.")
    notes += [
        f"The shop's entity {usual} is called {name}, since its name is taken." for usual, name in renamed.items()
    ]
    return Outcome(notes, {})


def _shop_system(path: Path, shop: shops.ShopAddress, request: Request) -> str:
    """Its `[systems.NAME]` table.  Raises Rejected."""
    if len(request.targets) > 1 or request.two_way or request.tables:
        raise Rejected("A shop takes one --to, and neither --two-way nor --tables. Edit `parts` in the file instead.")
    system = shops.shop_text(shop, shop.credentials(os.environ), insecure=request.insecure)
    _parsed(system, path, shop.name, os.environ)
    return system


def _write_shop_file(path: Path, shop: shops.ShopAddress, request: Request) -> Outcome:
    system = _shop_system(path, shop, request)
    database = shop_database(request.targets[0], shop.name, path.parent)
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
    with _connected(config, address.name, address.location) as connector:
        yield connector


@contextmanager
def _connected(config: HubConfig, system: str, location: str) -> Iterator[Connector]:
    try:
        with closing(new_connector(config, system)) as connector:
            yield connector
    except Unavailable as error:
        message = f"Cannot read the tables of {location}. {config.redact(str(error))}"
        raise NotFound(message, hint="Check the URL. A server must be running, and have the database.") from None
