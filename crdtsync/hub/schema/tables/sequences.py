"""The task that keeps the sequences of one system in their ranges or series, or level with those of its source."""

from __future__ import annotations

import itertools
import logging
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing, suppress
from operator import attrgetter
from typing import TYPE_CHECKING

from crdtsync.hub.config.added import with_additions
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.config.ids import interleaved_systems, interleaves, is_database, is_local
from crdtsync.hub.config.reach import reaches
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.connectors.sequences import Busy, HasSequences
from crdtsync.hub.connectors.series import ServerSeries
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.rules.identity.checks import known_connector
from crdtsync.hub.rules.ids.interleaving.servers import ServerWatch
from crdtsync.hub.rules.ids.interleaving.stepper import Stepper, stepped_flows
from crdtsync.hub.rules.ids.new_copies import count_past_model
from crdtsync.hub.rules.ids.ranges.allotter import sites_of
from crdtsync.hub.rules.ids.ranges.claims import Claims
from crdtsync.hub.rules.ids.ranges.copies import Follower, copied_flows
from crdtsync.hub.rules.ids.ranges.setter import Setter, ranged_flows, source_of
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.store.inventory import retirement
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.activity import Poll, rest_after
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import MustWait, Reason
from crdtsync.hub.tasks.steps import Steps

if TYPE_CHECKING:
    from crdtsync import Node

log = logging.getLogger("crdtsync.hub")

LOOK_SECONDS = 1.0
PAUSE_MAX = 60.0  # s between two looks while the logs are still.  They show most moves of a sequence, but not all
THOROUGH_EVERY = 15  # looks
WARNINGS_MAX = 20

Part = ServerWatch | Stepper | Setter | Follower


def set_ranges(node: Node, config: HubConfig) -> None:
    """Before a node reports that it is ready.  A system that does not answer is left to its task."""
    store = State(node, config.hub.bucket)
    store.hub_node = node.name
    store.check_held()
    retirement.refuse_what_was_removed(config, store)
    config = with_additions(config, store)
    for name in config.systems:
        if reaches(config, name, store) and _keeps_ids_apart(config, name):
            with suppress(Unavailable, Busy):
                _set_once(config, store, name)


def set_new_sequences(config: HubConfig, store: State, system: str, catalogue: Catalogue) -> None:
    """Call it after creating sequences, if possible before others can see them."""
    if isinstance(catalogue, HasSequences) and ranged_flows(config.whole, system):
        with suppress(Busy):
            _setter(config.whole, store, system, catalogue).keep(is_thorough=True)


def allot_ranges(config: HubConfig, store: State, system: str, catalogue: Catalogue) -> None:
    """Give the other nodes' systems their ranges, if this one is the source.  Raises Busy."""
    if system == source_of(config) and (sites := sites_of(config, system)):
        if isinstance(catalogue, HasSequences):
            _setter(config, store, system, catalogue).keep(is_thorough=True)
        Claims(store).note_allotted(sites)


def interleave_new_tables(config: HubConfig, store: State, system: str, flows: Iterable[Flow]) -> None:
    """Call it once the tables of these flows are created.  If it fails, two rows with one id are still a conflict."""
    by_model = grouped((flow for flow in flows if interleaves(config, flow)), attrgetter("table_like"))
    try:
        for name, some in by_model.items():
            with (
                closing(known_connector(config, system, store)) as copy,
                closing(Description(config, store, name)) as model,
            ):
                for flow in (each for each in some if not is_local(config, each.entity)):  # see `Tables.reserve`
                    count_past_model(config, flow, copy, model)
                if stepped_flows(config.whole, system):
                    _stepper(config.whole, store, system, copy.catalogue()).keep(is_thorough=True)
    except (Unavailable, Busy) as error:
        log.warning(
            "%s: new tables may hand out ids of rows that are yet to arrive. %s", system, config.redact(str(error))
        )


def skip_ids_of_model(config: HubConfig, flow: Flow, copy: Connector, model: Description) -> None:
    """Call it once the table of a large one-way copy is created.

    Its writes then find their ids behind the sequence, which they would otherwise have to take one by one.  They still
    do that for any higher id, so a failure here costs only time.
    """
    if not _keeps_ids_apart(config.whole, flow.system):
        with suppress(Unavailable):
            count_past_model(config, flow, copy, model)


def _keeps_ids_apart(config: HubConfig, system: str) -> bool:
    return bool(ranged_flows(config, system)) or system in interleaved_systems(config)


def _set_once(config: HubConfig, store: State, system: str) -> None:
    if _has_sequences(config, system):
        with ExitStack() as stack:
            for part in _own_parts(config, store, system, _connect(stack, config, store, system)):
                part.keep(is_thorough=True)


def _has_sequences(config: HubConfig, system: str) -> bool:
    with closing(new_connector(config, system)) as connector:
        return isinstance(connector.catalogue(), HasSequences)


def _setter(config: HubConfig, store: State, system: str, catalogue: Catalogue) -> Setter:
    def look_at(other: str) -> None:
        if not reaches(config, other, store):
            if is_database(config, other) and not Claims(store).is_allotted(system):
                raise MustWait(conditions.DESCRIPTION.about(other))
            return
        try:
            _set_once(config, store, other)
        except Unavailable as error:
            raise Unavailable(f"The ranges of ids depend on the sequences of {other}. {error}") from None

    return Setter(config, Claims(store), system, catalogue, look_at)


def _stepper(config: HubConfig, store: State, system: str, catalogue: Catalogue) -> Stepper:
    def look_at(other: str) -> None:
        if not reaches(config, other, store):  # the series gives way to that of any other server, once that is known
            if any(flow.table_like == other for flow in config.flows_of(system)):
                raise MustWait(conditions.DESCRIPTION.about(other))
            return
        try:
            with ExitStack() as stack:
                if watch := _server_watch(config, store, other, _connect(stack, config, store, other)):
                    watch.keep(is_thorough=True)
        except Unavailable as error:
            raise Unavailable(f"The interleaved ids depend on the settings of {other}. {error}") from None

    return Stepper(config, store, system, catalogue, look_at)


def _server_watch(
    config: HubConfig, store: State, system: str, catalogue: Catalogue, connections: Callable[[], int] = int
) -> ServerWatch | None:
    if system not in interleaved_systems(config) or not isinstance(catalogue, HasSequences):
        return None
    server = catalogue.sequences()
    return ServerWatch(config, store, system, server, connections) if isinstance(server, ServerSeries) else None


def _own_parts(
    config: HubConfig, store: State, system: str, catalogue: Catalogue, connections: Callable[[], int] = int
) -> list[Part]:
    """Those that need no lasting connection to another system."""
    parts: list[Part | None] = [
        _server_watch(config, store, system, catalogue, connections),
        _stepper(config, store, system, catalogue) if stepped_flows(config, system) else None,
        _setter(config, store, system, catalogue) if ranged_flows(config, system) else None,
    ]
    return [part for part in parts if part is not None]


def _connect(stack: ExitStack, config: HubConfig, store: State, system: str) -> Catalogue:
    return stack.enter_context(closing(known_connector(config, system, store))).catalogue()


def sequence_keeper(context: WorkerContext, system: str) -> SequenceKeeper | None:
    """Return a keeper if the system needs one."""
    config = context.config.whole
    if context.config.partition is not None or not (_keeps_ids_apart(config, system) or copied_flows(config, system)):
        return None
    return SequenceKeeper(context, system) if _has_sequences(config, system) else None


class SequenceKeeper:
    def __init__(self, context: WorkerContext, system: str) -> None:
        self._config, self._store, self._system = context.config.whole, context.store, system
        self.worker = Worker(context, f"sequences/{system}", self._run, system, lane=f"guards/{system}")
        self._lacks_ranges = _keeps_ids_apart(self._config, system)  # until its first look

    def reason_to_wait(self) -> Reason | None:
        """The check of the system's other tasks."""
        return conditions.ID_RANGES.about(self._system) if self._lacks_ranges else None

    def _run(self, worker: Worker) -> Steps[None]:
        with ExitStack() as stack:
            parts = self._parts(stack, worker.connector.catalogue())
            flows = self._config.flows_of(self._system)
            models = {flow.table_like for flow in copied_flows(self._config, self._system)}
            systems = [worker.context.activity(name) for name in (self._system, *models)]
            poll, thorough_poll = (
                Poll(systems, follows_rows=True, pause_max=PAUSE_MAX),
                Poll(systems, follows_rows=True),
            )
            is_unseen = _keeps_ids_apart(self._config, self._system) and not any(flow.inbound for flow in flows)
            for count in itertools.count():
                if worker.stopping or (worker.guard is not None and worker.guard.doubt):
                    return
                started, is_troubled = self._store.clock.monotonic(), bool(worker.details.get("warnings"))
                is_thorough = count % THOROUGH_EVERY == 0 and (thorough_poll.take() or is_troubled)
                if (poll.take() or is_unseen or is_thorough) and not all(self._store.is_paused(f.name) for f in flows):
                    try:
                        self._keep(parts, is_thorough=is_thorough)
                    except Busy:
                        poll.repeat()
                worker.succeeded()
                yield rest_after(self._store.clock.monotonic() - started, LOOK_SECONDS)

    def _keep(self, parts: list[Part], *, is_thorough: bool) -> None:
        self.worker.warn([text for part in parts for text in part.keep(is_thorough=is_thorough)][:WARNINGS_MAX])
        self._note_look()
        if is_thorough:
            setters = (part for part in parts if isinstance(part, Setter))
            self.worker.details["gauges"] = [each.as_row() for part in setters for each in part.gauges()]

    def _note_look(self) -> None:
        if self._lacks_ranges:
            self._lacks_ranges = False
            self.worker.context.changed.set()

    def _parts(self, stack: ExitStack, catalogue: Catalogue) -> list[Part]:
        config, store, system = self._config, self._store, self._system
        parts = _own_parts(config, store, system, catalogue, lambda: self.worker.context.connections[system])
        for name, flows in grouped(copied_flows(config, system), attrgetter("table_like")).items():
            parts.append(
                Follower(config, flows, catalogue, stack.enter_context(closing(Description(config, store, name))))
            )
        return parts
