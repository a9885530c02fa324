"""Shows the rows of another node's database as the hub's records have them, for pairing a site's existing rows.

The records lack only the ids that this database has given to the rows of third systems.  The site asks for those, and
the database's node answers once it has read all that a dump of that moment can contain.  A site with a condition
gets only the ids of the records that it holds.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any, NamedTuple

from crdtsync.hub.config.ids import column_of, id_columns, path_of
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.rules.descriptions.facts import Facts, decode, encode, key_of
from crdtsync.hub.rules.ids.digests import Table
from crdtsync.hub.rules.ids.keys import as_id
from crdtsync.hub.rules.ids.matching import UNNUMBERED
from crdtsync.hub.rules.ids.pairs import ROWS_AT_ONCE, Pairs
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import MustWait

REQUESTS = state.ROOT + "ids-wanted/"  # + system/the system that asks/entity


def record_keys(store: State, prefix: str) -> Iterator[list[str]]:
    return chunks((name.removeprefix(prefix) for name in store.bucket.keys(prefix)), ROWS_AT_ONCE)


def _keys_held_by(store: State, system: str, entity: str) -> set[str] | None:
    """Return the keys of the records that the relay has given to a site, or None if the system may see all."""
    named = {name: site for name, site in sites.load_all(store).items() if site.system == system}
    if not any(site.where for site in named.values()) or sites.members_among(store, named):
        return None
    copies = (sites.copy_of(store, name) for name, site in named.items() if site.state == "joined")
    return {key for copy in copies for keys in record_keys(copy, state.merged_prefix(entity)) for key in keys}


class IdRequest(NamedTuple):
    """The system that asks writes it, and in the end removes it with its answer."""

    system: str
    asker: str
    entity: str

    @property
    def _key(self) -> str:
        return REQUESTS + "/".join(self)

    @property
    def _fact(self) -> str:
        return key_of("local-ids", f"{self.asker}/{self.entity}")

    def send(self, store: State) -> None:
        if store.rows.get(self._key) is None:
            store.rows.put(self._key, list(self))

    def is_answered(self, store: State) -> bool:
        return bool(Facts(store, self.system).digest(self._fact))

    def answer(self, store: State, pairs: Pairs | None) -> None:
        ids: dict[str, int | None] = {}
        for keys in record_keys(store, state.merged_prefix(self.entity)):
            found = pairs.ids(keys)[0] if pairs else {}
            ids |= {key: id for key, id in found.items() if as_id(key) != id}
        if (held := _keys_held_by(store, self.asker, self.entity)) is not None:
            taken = set(ids.values())
            ids = {key: ids.get(key) for key in held if key in ids or as_id(key) in taken}
        Facts(store, self.system).put(self._fact, encode(ids))

    def ids(self, store: State) -> dict[str, int | None]:
        """Return the ids that differ from their keys, and None for a key that is the id of another record.

        A plan does without.  Raises MustWait.
        """
        packed = Facts(store, self.system).get(self._fact)
        if packed is None and store.hub_node:
            raise MustWait(conditions.DESCRIPTION.about(self.system))
        return dict(decode(packed, dict[str, int | None])) if packed else {}

    def withdraw(self, store: State) -> None:
        if store.rows.get(self._key) is not None:
            store.rows.delete(self._key)
            Facts(store, self.system).delete([self._fact])


def open_requests(store: State, system: str) -> list[IdRequest]:
    requests = (IdRequest(*row) for _, row in store.rows.items(f"{REQUESTS}{system}/"))
    return [each for each in requests if not each.is_answered(store)]


class RecordedTable:
    """It has the methods of `existing.Database` for one entity.  Making it raises MustWait until all is here."""

    def __init__(self, config: HubConfig, store: State, request: IdRequest) -> None:
        self._config, self._store, self.name = config, store, request.system
        request.send(store)
        self._ids = request.ids(store)
        (columns,) = id_columns(config, request.system, request.entity).values()
        definition = Description(config, store, request.system).table(columns.flow.resource)
        if definition is None:
            raise MustWait(conditions.DESCRIPTION.about(request.system))
        self._table = Table(columns, definition)
        for keys in record_keys(store, state.link_prefix(request.entity, columns.flow.link)):
            self._require_merged(request.entity, keys)

    def _require_merged(self, entity: str, keys: list[str]) -> None:
        work, prefix = Work(self._store), state.link_prefix(entity, self._table.columns.flow.link)
        for record in work.records(entity, keys):
            if not record.merged.inputs and not record.merged.version and work.link(record, prefix).unmerged:
                raise MustWait(conditions.MERGING.about(entity))

    def table(self, entity: str) -> Table:
        return self._table

    def rows(self, entity: str, trial: Mapping[str, Pairs]) -> Iterator[Iterator[tuple[Event, Event]]]:
        config, flow, id_column = self._config, self._table.columns.flow, self._table.columns.id
        fields, unnumbered = (
            Fields(config.entities[entity], Cipher.of(config), self._store),
            itertools.count(UNNUMBERED),
        )
        column_for = cache(lambda field: column_of(path_of(config, flow, field) or "@"))
        taken = set(self._ids.values())

        def events(key: str, values: dict[str, Any]) -> tuple[Event, Event]:
            row = {column_for(field): value for field, value in fields.unseal(values).items()}
            id = self._ids.get(key, None if as_id(key) in taken else as_id(key))
            own = row | {id_column: next(unnumbered) if id is None else id}
            return Event(flow.resource, own), Event(flow.resource, row | {id_column: key})

        for keys in record_keys(self._store, state.merged_prefix(entity)):
            records = zip(keys, load_published(self._store, entity, keys), strict=True)
            yield (events(key, record.values) for key, record in records if record.exists)
