"""Chooses how two-way tables keep their ids: by the kinds of database, and by how the MySQL servers are set."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, ExitStack
from typing import NamedTuple

from crdtsync.hub.config.ids import has_interleaved_ids
from crdtsync.hub.connector import Connector
from crdtsync.hub.operations.errors import Rejected
from crdtsync.hub.rules.ids.interleaving.assessment import Assessment, assess
from crdtsync.hub.schema.setup.addresses import Address
from crdtsync.hub.spec import HubConfig, Ids

CHOSEN = "A row has the same id in every database, since their new ids are interleaved: {}."
RECOMMENDED = (
    "The databases get local ids. To give a row the same id everywhere, which needs no foreign keys, set the servers "
    "as follows. Then run `hub init` again with --force, before a hub starts with this file."
)
EQUAL_AT_SITES = "A row has the same id at each invited site with PostgreSQL, MySQL or MariaDB, but not with SQLite."
TRANSLATED_AT_SITES = "A row can have another id at an invited site than here."
FOR_EQUAL_IDS = (
    "For equal ids, set the server as follows. Then add `equal_ids = true` under [hub], before a site joins."
)
KEPT_AT_SITES = "A hub has used local ids here. For equal ids in new rows, add `equal_ids = true` under [hub]."

Connect = Callable[[Address], AbstractContextManager[Connector]]


class Choice(NamedTuple):
    ids: Ids  # for `entities.subjects`
    notes: Sequence[str] = ()
    has_equal_ids: bool = False  # an office's file gets that setting


def usual_ids(config: HubConfig, systems: Iterable[str]) -> Ids:
    """For a further table of a file, between these of its databases."""
    if has_interleaved_ids(config):
        return "interleaved"
    if config.hub.sites:
        return "local"
    return "ranges" if all(config.systems[name].type == "postgres" for name in systems) else "local"


def choose(databases: Sequence[Address], connect: Connect, *, may_interleave: bool) -> Choice:
    """For databases that become two-way, the source first.  Raises the errors of `connect`."""
    if all(each.type == "postgres" for each in databases):
        return Choice("ranges")
    if not may_interleave or any(each.type == "sqlite" for each in databases):
        return Choice("local")
    found = _assess(databases, connect)
    if found.is_ready:
        return _interleaved(found)
    return Choice("local", [RECOMMENDED, *found.advice] if found.is_possible else [])


def choose_for_office(source: Address, connect: Connect, *, had_equal_ids: bool, is_paired: bool) -> Choice:
    """Its entities get local ids, since its sites may have any kind of database.  Raises the errors of `connect`."""
    if source.type == "sqlite":
        return Choice("local", [TRANSLATED_AT_SITES])
    if not had_equal_ids and (advice := _assess([source], connect).advice):
        return Choice("local", [f"{TRANSLATED_AT_SITES} {FOR_EQUAL_IDS}", *advice])
    if is_paired and not had_equal_ids:
        return Choice("local", [f"{TRANSLATED_AT_SITES} {KEPT_AT_SITES}"])
    return Choice("local", [EQUAL_AT_SITES], has_equal_ids=True)


def join(databases: Sequence[Address], connect: Connect) -> Choice:
    """For databases of which some have interleaved ids already.  Raises Rejected, and the errors of `connect`."""
    found = _assess(databases, connect)
    if found.is_ready:
        return _interleaved(found)
    if found.is_possible:
        lead = "The file has interleaved ids. Set the servers as follows, and run this command again."
        raise Rejected(" ".join([lead, *found.advice]))
    raise Rejected(
        f"The file has interleaved ids, but {found.obstacle} Leave out --two-way to get a copy there, or pass all "
        "databases with --force to get a new file with local ids."
    )


def _assess(databases: Sequence[Address], connect: Connect) -> Assessment:
    with ExitStack() as stack:
        return assess([stack.enter_context(connect(each)) for each in databases])


def _interleaved(found: Assessment) -> Choice:
    series = "; ".join(f"{series} in {name}" for name, series in found.series.items())
    return Choice("interleaved", [CHOSEN.format(series)])
