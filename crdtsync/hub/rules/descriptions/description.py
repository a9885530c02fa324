"""The questions that a task can ask about another system's database.  The answers are stored facts."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import replace
from types import GenericAlias
from typing import Any, NamedTuple, TypeVar, cast

from crdtsync.hub.config.reach import reaches
from crdtsync.hub.config.renames import stored_namings
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.connectors.sql import key_columns
from crdtsync.hub.kit.alterations import alterations_of
from crdtsync.hub.kit.catalogue import OBJECT_CLASSES, Catalogue, SchemaObject, TableDefinition, one_look
from crdtsync.hub.kit.rights import Access, HasRights
from crdtsync.hub.kit.triggers import Trigger
from crdtsync.hub.rules.descriptions.facts import INDEX, Facts, Index, decode, digest_of, encode, key_of
from crdtsync.hub.rules.identity.checks import known_connector
from crdtsync.hub.rules.ids.ranges.counters import table_flows
from crdtsync.hub.rules.ids.ranges.setter import Survey
from crdtsync.hub.rules.migrations.holds import load_holds
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import MustWait

T = TypeVar("T")


class TriggerList(NamedTuple):
    triggers: list[Trigger]
    lacking_privilege: str  # see `Triggers`


class Description:
    """It serves one task, which closes it.  Each question may raise Unavailable.

    Unless it is pinned, a database that its node has not described yet seems to be empty.
    """

    def __init__(self, config: HubConfig, store: State | None, system: str, lent: Connector | None = None) -> None:
        """It uses a `lent` connector of the system in place of one of its own."""
        self._config, self._store, self.system = config, store, system
        self.is_reached = reaches(config, system, store)
        self._facts = Facts(store, system) if store else None
        self._connector, self._is_lent = lent, lent is not None
        self._pinned: tuple[str, Index] | None = None  # with its stamp
        self._sequences: Survey | None = None
        self.answers: dict[str, tuple[str, Any]] = {}  # the last ones with their digests, by key

    def close(self) -> None:
        if self._connector is not None and not self._is_lent:
            connector, self._connector, self._sequences = self._connector, None, None
            connector.close()

    def _connected(self) -> Connector:
        self._connector = self._connector or known_connector(self._config, self.system, self._store)
        return self._connector

    def _catalogue(self) -> Catalogue:
        return self._connected().catalogue()

    def _ask(self, key: str, kind: Any, read: Callable[[], T], default: T) -> T:
        """Return a fact of a type.  `read` gets it from the database."""
        packed: bytes | None = encode(read()) if self.is_reached else None
        if self._facts is not None and packed is not None:
            self._facts.put(key, packed)
        elif self._facts is not None:
            packed = self._facts.get(key)
        digest = digest_of(packed) if packed else ""
        if self._pinned is not None and self._pinned[1].digests.get(key) != digest:
            raise MustWait(conditions.DESCRIPTION.about(self.system))
        if packed is None:
            return default
        if key not in self.answers or self.answers[key][0] != digest:
            self.answers[key] = digest, decode(packed, kind)
        return cast("T", self.answers[key][1])

    # -- which state the answers are about

    @property
    def stamp(self) -> str:
        """It changes when another node has described the system again, and is empty before the first time."""
        return "" if self.is_reached or self._facts is None else self._facts.stamp

    @property
    def is_known(self) -> bool:
        return self.is_reached or bool(self.stamp)

    def pin(self) -> None:
        """Until `unpin`, raise MustWait for an answer that is older than the system's migrations, or than another."""
        if self.is_reached:
            self._connected()
        elif self._pinned is None:
            packed = self._facts.get(INDEX) if self._facts else None
            index = decode(packed, Index) if packed else Index()
            if not (packed and self._store) or index.looks < load_holds(self._store, self.system).looks:
                raise MustWait(conditions.DESCRIPTION.about(self.system))
            self._pinned = digest_of(packed), index

    def unpin(self) -> None:
        self._pinned = None

    def forget(self) -> None:
        """Make sure that the next answers are from after the migrations that the hub has noted by now."""
        if self.is_reached:
            self._catalogue().forget()
        self.unpin()
        self.pin()

    def one_look(self) -> AbstractContextManager[None]:
        """See `Catalogue.one_look`."""
        return one_look(self._connector.catalogue()) if self._connector else nullcontext()

    def schema_version(self) -> str:
        if self.is_reached:
            return self._catalogue().schema_version()
        return self._pinned[0] if self._pinned else self.stamp

    def triggers_version(self) -> object:
        return self._connected().triggers().version() if self.is_reached else self.stamp

    # -- the schema; see `Catalogue`

    def tables(self) -> list[TableDefinition]:
        return self._ask("tables", list[TableDefinition], lambda: self._catalogue().tables(), [])

    def table(self, name: str) -> TableDefinition | None:
        if self._pinned and key_of("table", name) not in self._pinned[1].digests:  # its node has no such flow
            return {each.name: each for each in self.tables()}.get(self._present_name(name))
        return self._ask(key_of("table", name), TableDefinition | None, lambda: self._catalogue().table(name), None)

    def _present_name(self, name: str) -> str:
        """A site may still run an entity whose table was renamed under its successor."""
        namings = stored_namings(self._store, self.system) if self._store else []
        later = (each for each in namings if each.entity not in self._config.entities and name in each.resources)
        return next((each.resource for each in later), name)

    def detailed(self, table: TableDefinition, *, is_fitted: bool) -> TableDefinition:
        """`is_fitted` says whether the table is an answer of `fitted` or of `table`."""
        key = key_of("fitted-details" if is_fitted else "details", table.name)
        return self._ask(key, TableDefinition, lambda: self._catalogue().detailed(table), table)

    def schema_objects(self) -> list[SchemaObject]:
        found = self._catalogue().schema_objects() if self.is_reached else []
        name = self._ask("object-class", str, lambda: type(found[0]).__name__ if found else "", "")
        return self._ask("objects", GenericAlias(list, OBJECT_CLASSES.get(name, SchemaObject)), lambda: found, [])

    def access(self) -> list[Access]:
        def read() -> list[Access]:
            return catalogue.access() if isinstance(catalogue := self._catalogue(), HasRights) else []

        return self._ask("access", list[Access], read, [])

    def file_mode(self) -> int:
        """A node of 0.7.0 waits for this fact before it creates a copy in SQLite."""
        return self._ask("file-mode", int, lambda: 0o600, 0o600)

    def triggers(self) -> TriggerList:
        return self.triggers_if_known() or TriggerList([], "")

    def triggers_if_known(self) -> TriggerList | None:
        """Return None until the database's node has described them, and while a new list has arrived only in part."""

        def read() -> TriggerList:
            connector, flows = self._connected(), self._config.whole.flows_of(self.system)
            if not (isinstance(connector, NumbersRows) and connector.can("triggers")):
                return TriggerList([], "")
            source = connector.triggers()
            found = source.read(list(dict.fromkeys(flow.resource for flow in flows)))
            return TriggerList([replace(each, address=None) for each in found], source.lacking_privilege())

        return self._ask("triggers", TriggerList, read, None)

    # -- the rows.  Another node examines them when their table changes, or gets a further copy

    def fitted(self, table: TableDefinition) -> TableDefinition:
        return self._ask(key_of("fitted", table.name), TableDefinition, lambda: self._catalogue().fitted(table), table)

    def estimate(self, flow: Flow) -> int:
        """Return about how many rows the table of one of the system's flows has, or 0 if that is unknown."""

        def read() -> int:
            with suppress(NotImplementedError):
                return int(self._connected().estimate(flow))
            return 0

        return self._ask(key_of("estimate", flow.resource), int, read, 0)

    def may_have_rows(self, flow: Flow) -> bool:
        def read() -> bool:
            with suppress(NotImplementedError):
                return bool(self._connected().count(flow, 1))
            return True

        return self._ask(key_of("has-rows", flow.resource), bool, read, default=True)

    def count_rows(self, table: str) -> int:
        return self._ask(key_of("rows", table), int, lambda: alterations_of(self._catalogue()).count_rows(table), 0)

    def highest_id(self, flow: Flow) -> int:
        """Return 0 for an empty table.  The flow's key must be one column of numbers."""

        def read() -> int:
            if not isinstance(connector := self._connected(), NumbersRows):
                return 0
            db = connector.numbering()
            return int(
                db.query(f"SELECT max({db.quote(key_columns(flow)[0])}) FROM {db.table(flow.resource)}")[0][0] or 0
            )

        return self._ask(key_of("highest-id", flow.resource), int, read, 0)

    def sequence_positions(self, *, is_thorough: bool) -> dict[str, int | None]:
        """Return each `Position.last` by the labels of its sequence.  No index lists it.  It also raises Busy."""

        def read() -> dict[str, int | None]:
            config = self._config.whole
            self._sequences = self._sequences or Survey(config, table_flows(config, self.system), self._catalogue())
            found = self._sequences.look(is_thorough=is_thorough)
            return {label: position.last for counter, position in found for label in counter.labels}

        return self._ask("sequences", dict[str, int | None], read, {})
