"""The task that stores all facts about a database which other nodes may need; see `rules/descriptions/`."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

from crdtsync.hub.config.checks import connector_can
from crdtsync.hub.config.ids import is_database
from crdtsync.hub.config.reach import always_reaches
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors.sequences import Busy, HasSequences
from crdtsync.hub.connectors.sql import key_columns
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.rules.descriptions.facts import DESCRIBED, Facts, Index, decode, key_of
from crdtsync.hub.rules.identity.checks import known_connector
from crdtsync.hub.rules.ids.ranges.copies import copied_flows
from crdtsync.hub.rules.ids.recorded import REQUESTS, IdRequest, open_requests
from crdtsync.hub.rules.migrations.column_notes import FOLLOWED, NOTES
from crdtsync.hub.rules.migrations.holds import HOLDS, HoldReader
from crdtsync.hub.schema.tables.sequences import allot_ranges
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.stages.inbound.log_waits import has_read_until
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.first_copies import was_ever_read
from crdtsync.hub.store.state import State
from crdtsync.hub.store.successors import NOTICES
from crdtsync.hub.tasks.activity import Poll
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason
from crdtsync.hub.tasks.steps import Signal, Steps

LOOK_SECONDS = 1.0
REST_FACTOR = 5  # times as long as a look has taken, unless a migration comes first
RENEWAL_SECONDS = 300.0  # after which a look reads the schema in any case, since its version misses some changes
POSITIONS_PAUSE_MAX = 60.0


def publisher(context: WorkerContext, system: str) -> Publisher | None:
    """Return one for a database that the node of some other system does not reach."""
    config = context.config.whole
    others = [name for name in config.systems if not always_reaches(config, name, system)]
    if context.config.partition is not None or not (others and config.flows_of(system)):
        return None
    is_needed = is_database(config, system) or any(flow.table_like == system for flow in config.flows)
    return Publisher(context, system, others) if is_needed and connector_can(config, system, "catalogue") else None


def forget_former_systems(config: HubConfig, store: State) -> None:
    """Remove what the nodes have told each other about the systems that have left the file.

    Only the office does so, since a site's file may be behind.
    """
    for prefix in () if config.site else (DESCRIBED, NOTICES, REQUESTS, NOTES, FOLLOWED):
        systems = ((key, key.removeprefix(prefix).partition("/")[0]) for key in store.bucket.keys(prefix))
        store.rows.delete_all([key for key, system in systems if system not in config.whole.systems])


class Publisher:
    def __init__(self, context: WorkerContext, system: str, others: list[str]) -> None:
        """`others` are the systems whose nodes need the facts."""
        self._config, self._store, self._system = context.config.whole, context.store, system
        self._facts, self._holds = Facts(context.store, system), HoldReader(context.store)
        self._copies = [flow for name in others for flow in self._config.flows_of(name) if flow.table_like == system]
        names = dict.fromkeys(flow.system for flow in self._copies)
        self._has_followers = any(copied_flows(self._config, name) for name in names)
        self._is_awaited = not self._facts.stamp
        self._activity, self._index = context.activity(system), Index()
        self._version: object = None
        self._read_at = -math.inf
        self._requests: dict[IdRequest, float] = {}  # with the time at which each was noticed
        self.worker = Worker(context, f"publisher/{system}", self._run, system, lane=f"care/{system}")

    def reason_to_wait(self) -> Reason | None:
        """The first rows wait for the first attempt, since other nodes need this one's triggers to write them."""
        return conditions.TABLES.about(self._system) if self._is_awaited else None

    def _let_rows_start(self) -> None:
        if self._is_awaited:
            self._is_awaited = False
            self.worker.context.changed.set()

    def _run(self, worker: Worker) -> Steps[None]:
        try:
            with (
                closing(known_connector(self._config, self._system, self._store)) as connector,
                closing(Changes(self._store, HOLDS + self._system, worker.woken)) as migrations,
                closing(Changes(self._store, self._facts.prefix, Signal())) as writes,
            ):
                yield from self._watch(connector, migrations, writes)
        finally:
            self._let_rows_start()

    def _watch(self, connector: Connector, migrations: Changes, writes: Changes) -> Steps[None]:
        worker, clock, seen = self.worker, self._store.clock, None
        poll, rows_poll = (
            Poll([self._activity]),
            Poll([self._activity], follows_rows=True, pause_max=POSITIONS_PAUSE_MAX),
        )
        positions = Description(self._config, self._store, self._system, connector)
        while not (worker.stopping or worker.is_in_doubt):
            migrations.take()
            started, holds = clock.monotonic(), self._holds.of(self._system)
            is_due = poll.take() and self._may_have_changed(connector)
            if is_due := is_due or seen != (holds.looks, holds.held) or self._is_overwritten(writes.take()):
                seen = (holds.looks, holds.held) if self._publish(connector) else None
                self._let_rows_start()
            if self._has_followers and rows_poll.take() and isinstance(connector.catalogue(), HasSequences):
                with suppress(Busy):
                    positions.sequence_positions(is_thorough=is_due)
            self._answer_requests(connector)
            worker.succeeded()
            yield from worker.rest(seconds=max(LOOK_SECONDS, REST_FACTOR * (clock.monotonic() - started)))

    def _answer_requests(self, connector: Connector) -> None:
        config, store, now = self._config, self._store, self._store.clock.time()
        self._requests = {each: self._requests.get(each, now) for each in open_requests(store, self._system)}
        if due := [each for each, since in self._requests.items() if self._has_read(each.entity, since)]:
            from crdtsync.hub.rules.ids.tables import Tables  # only a hub with local ids loads its modules

            tables = Tables(config, store, connector)
            for request in due:
                request.answer(store, tables.pairs(request.entity))

    def _has_read(self, entity: str, moment: float) -> bool:
        flows = [flow for flow in self._config.flows_about(entity) if flow.system == self._system and flow.inbound]
        is_copied = flows and all(was_ever_read(self._store, flow.name) or not flow.backfill for flow in flows)
        return bool(is_copied) and has_read_until(self.worker.context, self._system, moment)

    def _may_have_changed(self, connector: Connector) -> bool:
        version = connector.catalogue().schema_version()
        before, self._version = self._version, (version, self._activity.migrations)
        return not version or before != self._version or self._store.clock.monotonic() > self._read_at + RENEWAL_SECONDS

    def _is_overwritten(self, keys: list[str]) -> bool:
        """Return whether another task has got another answer than the index has."""
        digests = self._index.digests
        return any(self._facts.digest(key) != digests[key] for key in keys if key in digests)

    def _publish(self, connector: Connector) -> bool:
        """Return False if a migration has come in between, and the facts may not belong together."""
        catalogue, self._read_at = connector.catalogue(), self._store.clock.monotonic()
        edition = Edition(self._config, self._store, connector, self._copies)
        catalogue.forget()
        version, index = catalogue.schema_version(), edition.read()
        catalogue.forget()
        if version != catalogue.schema_version() and self._copies:
            return False
        try:
            allot_ranges(self._config, self._store, self._system, catalogue)  # so that they arrive with their tables
        except Busy:
            return False
        self._facts.put_index(index)
        self._index = index
        return True


class Edition:
    """It asks once for every fact.  `copies` are the flows of other nodes that have their models in the system."""

    def __init__(self, config: HubConfig, store: State, connector: Connector, copies: list[Flow]) -> None:
        self._config, self._connector, self._system, self._copies = config, connector, connector.system.name, copies
        self._description = Description(config, store, self._system, connector)
        self._facts, self._holds = Facts(store, self._system), HoldReader(store).of(self._system)
        self._former = self._facts.index() or Index()
        self._index = Index({}, self._holds.looks, sorted({flow.system for flow in copies}))
        self._has_new_copy = not set(self._index.copies) <= set(self._former.copies)

    def read(self) -> Index:
        description, copied = self._description, {flow.entity for flow in self._copies}
        with description.one_look():
            description.tables()
            description.triggers()
            for flow in self._config.flows_of(self._system):
                table = description.table(flow.resource)
                if table and table.columns and flow.inbound and not flow.movements and flow.entity in copied:
                    self._read_model(flow, table)
        if self._copies:
            description.access()
            description.file_mode()
        if any(flow.schema == "whole" for flow in self._copies):
            description.schema_objects()
        self._read_partitions()
        self._index.digests |= {key: digest for key, (digest, _) in description.answers.items()}
        return self._index

    def _read_partitions(self) -> None:
        """A source's new table must not get the name of one, and `Catalogue.tables` leaves them out."""
        if self._config.systems[self._system].type == "postgres" and self._config.followed.keys() - {self._system}:
            catalogue = self._connector.catalogue()
            names = [each.id.name for each in catalogue.schema_objects() if each.id.kind == "partition"]
            for table in filter(None, map(catalogue.table, names)):
                self._description.table(table.name)

    def _read_model(self, flow: Flow, table: TableDefinition) -> None:
        description, own_key = self._description, key_of("table", flow.resource)
        is_new = self._has_new_copy or self._former.digests.get(own_key) != description.answers[own_key][0]
        for key, examine in self._examinations(flow, table).items():
            if not is_new and self._former.digests.get(key) == self._facts.digest(key):
                self._index.digests[key] = self._former.digests[key]
            else:
                examine()
        stored = self._facts.get(key_of("fitted", table.name))
        description.detailed(table, is_fitted=False)
        description.detailed(decode(stored, TableDefinition) if stored else description.fitted(table), is_fitted=True)

    def _examinations(self, flow: Flow, table: TableDefinition) -> dict[str, Callable[[], object]]:
        """Return the questions that read a table's rows, by the keys of their facts."""
        description = self._description
        found: dict[str, Callable[[], object]] = {
            key_of("fitted", table.name): partial(description.fitted, table),
            key_of("estimate", flow.resource): partial(description.estimate, flow),
            key_of("has-rows", flow.resource): partial(description.may_have_rows, flow),
        }
        if any(column.generated and [column.name] == key_columns(flow) for column in table.columns):
            found[key_of("highest-id", flow.resource)] = partial(description.highest_id, flow)
        is_successor = any(each.replaces for each in self._config.additions if each.entity == flow.entity)
        if flow.entity in self._holds.held or is_successor:  # see `tables/recopying/`
            found[key_of("rows", table.name)] = partial(description.count_rows, table.name)
        return found
