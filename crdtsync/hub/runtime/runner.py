"""A running hub: it takes and releases roles, and starts and stops their tasks."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crdtsync.errors import ConfigError, MembershipMisuse, StartingOver
from crdtsync.hub.commerce.actions.starts import note_starts
from crdtsync.hub.commerce.deliveries import extend
from crdtsync.hub.commerce.orders.together import WholeDocuments
from crdtsync.hub.config import added, load
from crdtsync.hub.config.derived import held_systems
from crdtsync.hub.runtime import merging, reconfiguration, upgrade
from crdtsync.hub.runtime.coordination import coordination_for
from crdtsync.hub.runtime.identities import expect_witnesses, with_guard
from crdtsync.hub.runtime.partitions import PartitionHost, look_for_strays
from crdtsync.hub.runtime.progress import copy_meters
from crdtsync.hub.runtime.roles import MERGE, heartbeat_interval
from crdtsync.hub.runtime.tasks.feeds import Changes
from crdtsync.hub.runtime.tasks.steps import Scheduler, Signal, Steps, Wait
from crdtsync.hub.runtime.tasks.threads import Threads
from crdtsync.hub.runtime.tasks.worker import Worker, WorkerContext
from crdtsync.hub.runtime.tracing.startup import spans_for
from crdtsync.hub.runtime.upkeep import Upkeep
from crdtsync.hub.safety.gate.addresses import note_addresses
from crdtsync.hub.safety.gate.gatekeeper import Gatekeeper
from crdtsync.hub.safety.kept.restorer import restorers
from crdtsync.hub.safety.verification.budget import Budget
from crdtsync.hub.safety.verification.verifier import Verifier
from crdtsync.hub.schema.ids.new_references import note_new_references
from crdtsync.hub.schema.ids.origins import store_origins
from crdtsync.hub.schema.new_tables.watcher import MigrationWatcher
from crdtsync.hub.schema.tables.describer import describers, publish_names
from crdtsync.hub.schema.tables.keeper import table_keeper
from crdtsync.hub.schema.tables.references import reference_watchers
from crdtsync.hub.schema.tables.sequences import sequence_keeper, set_ranges
from crdtsync.hub.schema.triggers.keeper import trigger_keeper
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.layouts import Standing
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.inbound.webhooks import WebhookApp
from crdtsync.hub.stages.outbound.flows import OutboundFlows
from crdtsync.hub.stages.outbound.ordered.joint import JointWriter
from crdtsync.hub.stages.partitions import layout
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import heartbeats
from crdtsync.hub.store.logs.standbys import offer_confirmations
from crdtsync.hub.store.logs.stats import Totals
from crdtsync.hub.store.state import State

if TYPE_CHECKING:
    from crdtsync import Node
    from crdtsync.listener.asgi import Listener

log = logging.getLogger("crdtsync.hub")

STOP_SECONDS = 5  # a call to a system that takes longer is abandoned; it is repeated after the next start


def run(
    node: Node,
    config: HubConfig | str | os.PathLike[str],
    *,
    places_partitions: bool = True,
    has_set_ranges: bool = False,
    scheduler: Scheduler | None = None,
) -> Hub:
    """Start a hub on an open node, from a hub file or its loaded form.  Stop it before closing the node.

    It runs the partitions whose buckets the node holds.  With `places_partitions` it first adds all of those.
    It returns once the databases that answer have their ranges of ids, unless the caller `has_set_ranges`.
    `scheduler` steps its tasks in place of threads, as the simulator does.
    Raises ConfigError and ListenFailed.  A system that is down is no error: the hub keeps trying.
    """
    config = config if isinstance(config, HubConfig) else load(config)
    if not has_set_ranges:
        set_ranges(node, config)
    return Hub(node, config, places_partitions=places_partitions, scheduler=scheduler)


def run_partitions(node: Node, config: HubConfig) -> PartitionHost:
    """Run only the partitions whose buckets the node holds, as a worker does.  Stop it before closing the node."""
    host = _partition_host(node, config)
    host.start(places=False)
    return host


def _partition_host(node: Node, config: HubConfig) -> PartitionHost:
    return PartitionHost(node, config, lambda part, exchange: Hub(node, part, _exchange=exchange))


class Hub:
    """A context manager.  `address` is the `host:port` at which it receives webhooks, or empty."""

    def __init__(
        self,
        node: Node,
        config: HubConfig,
        *,
        places_partitions: bool = True,
        scheduler: Scheduler | None = None,
        _exchange: Exchange | None = None,
    ) -> None:
        store = State(node, config.hub.bucket)
        store.check_held()
        self._revision = added.revision(config, store)  # of the additions that it has last tried to take
        self._coming: HubConfig | None = None  # the file with those, while the tasks of the last one are ending
        self._refusal = ""  # why it cannot take them
        file = added.with_additions(config, store)
        config = file if file.partition is not None else layout.main_part(file)
        self.node, self.config, self.pipeline = node, file, Pipeline(node, config, spans_for(config, node.name))
        self.context = WorkerContext(config, self.pipeline.state, self.pipeline.stats)
        self.partitions: PartitionHost | None = None  # runs those of the file's partitions that this node holds
        self._exchange, self._scheduler = _exchange, scheduler or Threads()
        self._adopt()
        expect_witnesses(config, self.pipeline.state, self.context.witnesses)
        self._coordination = coordination_for(self.pipeline.state, config)
        self._held: dict[str, list[Worker]] = {}
        self._released: dict[str, list[Worker]] = {}  # their tasks are still ending
        self._stopped, self._started = False, self.pipeline.clock.time()
        self._other_hubs = upgrade.OtherHubs(self.pipeline.state)
        self._awaited: list[str] = []  # the nodes that keep the state at an earlier format
        self._budget = Budget()  # for all verification on this node
        self._apps: list[WebhookApp] = []
        self._server = self._listen()
        self.address = self._server.address if self._server else ""
        self._upkeep = Upkeep(self.pipeline)
        self._stop_confirming: Callable[[], None] = lambda: None
        self._supervisor = Worker(self.context, "roles", self._supervise)
        self._heartbeat = heartbeats.Writer(self.pipeline.state, self.pipeline.stats)
        self._added, self._watching = Signal(), ExitStack()
        try:
            self._watching.enter_context(closing(Changes(store, state.PAUSED, self.context.changed)))
            self._watching.enter_context(closing(Changes(store, added.ADDITIONS, self._added)))
            self._stop_confirming = offer_confirmations(self.pipeline.state)
            if self.pipeline.spans:
                self.pipeline.spans.tracer.open()
            self._publish()
            if config is not file:
                self.partitions = _partition_host(node, file)
                self._exchange = self.partitions.exchange
                self.partitions.start(places=places_partitions)
            self._coordination.start(self._scheduler)
            self._beat()
        except BaseException:
            self._shut_down()
            raise
        self._supervisor.start(self._scheduler)
        for name, system in config.systems.items():
            if system.nodes and not {node.name, *node.members()}.intersection(system.nodes):
                place = config.where("systems", name, "nodes")
                log.warning(
                    "%s: nothing runs %s until one of its nodes joins. This node is %s.", place, name, node.name
                )

    def __enter__(self) -> Hub:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def roles(self) -> list[str]:
        """The systems that this node runs now."""
        return [role for role in list(self._held) if role != MERGE]

    def stop(self) -> None:
        """Stop receiving and delivering, and hand the roles over.  It can be called again."""
        if self._stopped:
            return
        self._stopped = True
        self._supervisor.stop()
        self._supervisor.join(STOP_SECONDS)
        self._shut_down()
        if not self.node.closed:
            try:
                self._upkeep.flush()
                self._write_heartbeat()
            except (MembershipMisuse, StartingOver) as error:  # the other hubs take over after failover_after
                log.info("The hub cannot record that it has stopped. %s", error.message)

    def totals(self) -> Totals:
        """What it has counted since its start, with the partitions on this node and its workers."""
        totals = self.pipeline.stats.totals()
        if self.partitions is not None:
            self.partitions.add_totals(totals)
        return totals

    def webhook_app(self) -> WebhookApp:
        """Return an ASGI application that receives this hub's webhooks.  Each event loop needs its own."""
        app = WebhookApp(self.pipeline, self.context.backpressure)
        app.inbox.recount()
        self._apps.append(app)
        return app

    def _adopt(self) -> None:
        """Bring the state in line with the pipeline's entities and flows.  Raises ConfigError."""
        pipeline = self.pipeline
        pipeline.layouts.stop_merging()
        reconfiguration.check(pipeline)
        store_origins(pipeline.config, pipeline.state)
        note_starts(pipeline.config, pipeline.state, pipeline.routes)

    def _publish(self) -> None:
        pipeline = self.pipeline
        if pipeline.config.partition is None:
            added.note_written_tables(self.config, pipeline.state)
        note_new_references(pipeline.config, pipeline.state)
        note_addresses(pipeline.state, pipeline.routes)
        reconfiguration.publish(pipeline)
        publish_names(pipeline.config, pipeline.state)

    def _follow_additions(self) -> None:
        """When any node's hub has added to the file, end all tasks, so that they start again with the additions."""
        if not self.config.followed or self.config.partition is not None:
            return
        if (revision := added.revision(self.config, self.pipeline.state)) != self._revision:
            self._refusal = ""
            with self._refusing():
                coming = added.with_additions(self.config, self.pipeline.state)
                self._coming = coming if coming.additions != self.config.additions else None
            self._revision = revision
        if self._coming is None:
            return
        self._release(set(self._held))
        if not self._released:
            with self._refusing():
                self._configure(self._coming)
                self.config = self._coming
            if self._refusal:
                self._configure(self.config)
            self._publish()
            self._coming = None

    def _configure(self, file: HubConfig) -> None:
        self.pipeline.configure(layout.main_part(file))
        self.context.configure(self.pipeline.config)
        self._adopt()

    @contextmanager
    def _refusing(self) -> Iterator[None]:
        """As when the nodes have different files.  The hub goes on as it is."""
        try:
            yield
        except ConfigError as error:
            self._refusal = f"The hub on {self.node.name} cannot follow the new tables. {error.message}"
            log.error("%s", self._refusal)

    def _listen(self) -> Listener | None:
        hub, folder = self.config.hub, self.config.folder
        if not hub.listen:
            return None
        from crdtsync.listener.asgi import Listener, tls_context  # only a hub that listens loads the HTTP server

        cert, key = (str(folder / name) if name else "" for name in (hub.tls_cert, hub.tls_key))
        try:
            tls = tls_context(cert, key) if cert else None
        except OSError as error:
            raise ConfigError(f"The hub cannot use tls_cert {cert} with tls_key {key}: {error}.") from None
        return Listener(self.webhook_app(), hub.listen, "The hub", tls)

    def _shut_down(self) -> None:
        workers = [worker for workers in (*self._held.values(), *self._released.values()) for worker in workers]
        for worker in workers:
            worker.stop()
        if self._server:
            self._server.close()
        for app in self._apps:
            app.inbox.close()
        deadline = self.pipeline.clock.monotonic() + STOP_SECONDS
        for worker in workers:
            worker.join(deadline - self.pipeline.clock.monotonic())
        self._held, self._released = {}, {}
        if self.partitions is not None:
            self.partitions.stop()
        self._coordination.stop()
        self._stop_confirming()
        self._watching.close()
        self.pipeline.layouts.stop_merging()
        if self.pipeline.spans:
            self.pipeline.spans.tracer.close()

    def _supervise(self, worker: Worker) -> Steps[None]:
        yield from self._await_beat(worker)
        if not worker.stopping:
            self._added.clear()
            self._beat()
            self._upkeep.sample()
            worker.succeeded()

    def _await_beat(self, worker: Worker) -> Steps[None]:
        """Wait for the next heartbeat.  Additions to the file end the wait, as does the end of the old tasks."""
        seconds = heartbeat_interval(self.config)
        if worker.failures:
            yield seconds
        elif self._coming is None:
            yield Wait(self._added, seconds)
        else:
            deadline = worker.clock.monotonic() + seconds
            for each in (each for workers in self._released.values() for each in workers):
                yield Wait(each.ended, deadline - worker.clock.monotonic())

    def _beat(self) -> None:
        self._release(set())
        self._follow_additions()
        terms = self._coordination.terms(set(self._held), set(self._released))
        wanted, alone = set(terms), self._coordination.roles.alone
        if alone != self.pipeline.layouts.standing.alone and MERGE in self._held:
            wanted.discard(MERGE)  # to start again with the tasks that several hubs need
        self._release(set(self._held) - wanted)
        starting = sorted(wanted - set(self._held) - set(self._released)) if self._coming is None else []
        roles = {*self._held, *starting}
        format = self._agree_on_format(merging=MERGE in roles)
        self.pipeline.change_log.keeps_values = format >= 2
        if not alone:
            self.pipeline.change_log.leave_overtaken_segments()
        standing = Standing(format, MERGE in roles, alone, frozenset(roles - {MERGE}))
        if self._coming is not None:  # the roles stay this node's, so the tasks that are ending still merge their pages
            standing = replace(self.pipeline.layouts.standing, format=format, alone=alone)
        self.pipeline.layouts.take_standing(standing)
        for role in starting:
            self._held[role] = self._workers(role)
            for worker in self._held[role]:
                worker.term = terms[role]
                worker.start(self._scheduler)
            log.log(logging.DEBUG if alone else logging.INFO, "This node %s", f"runs {role}" if role else "merges")
        for app in self._apps:
            app.inbox.recount()
        self._write_heartbeat()

    def _release(self, roles: set[str]) -> None:
        """Stop the tasks of these roles, and forget the roles whose tasks have ended."""
        for role in sorted(roles):
            log.info("This node stops %s", f"running {role}" if role else "merging")
            self._released[role] = self._held.pop(role)
            for worker in self._released[role]:
                worker.stop()
        ended = [role for role, workers in self._released.items() if all(worker.join(0) for worker in workers)]
        if self._coming is None or len(ended) == len(self._released):  # or they would seem to be free meanwhile
            self._released = {role: workers for role, workers in self._released.items() if role not in ended}

    def _agree_on_format(self, *, merging: bool) -> int:
        """The format of the state.  The node that merges raises it once every hub can read the latest."""
        store = self.pipeline.state
        stored: int = store.rows.get(state.FORMAT_KEY, state.FORMAT)
        format = max(stored, self.pipeline.layouts.standing.format)
        if stored < format:  # an old hub has started from an earlier copy of the state, and written its own format
            store.rows.put(state.FORMAT_KEY, format)
        self._awaited = self._other_hubs.awaited() if format < state.FORMAT else []
        if merging and format < state.FORMAT and not self._awaited:
            upgrade.raise_format(self.pipeline)
            return state.FORMAT
        return format

    def _workers(self, role: str) -> list[Worker]:
        pipeline, context = self.pipeline, self.context
        if role == MERGE:
            reconfiguration.drop_leftovers(pipeline)
            upgrade.skip_empty_entities(pipeline)
            found = [
                *merging.workers(pipeline, context, self._exchange, self._budget),
                *self._upkeep.workers(context),
                Worker(context, "upgrade", partial(upgrade.convert, pipeline), lane="upkeep"),
            ]
            if self.partitions is not None:
                found.append(Worker(context, "strays", partial(look_for_strays, self.config)))
            return found
        return self._system_workers(role)

    def _system_workers(self, role: str) -> list[Worker]:
        """The ranges of ids come first, then the tables, and then all that reads or writes rows."""
        pipeline = self.pipeline
        sequences = sequence_keeper(self.context, role)
        ranged = self.context.requiring(sequences.reason_to_wait) if sequences else self.context
        tables = table_keeper(pipeline, ranged, role)
        context = ranged.requiring(tables.reason_to_wait) if tables else ranged
        source = Source(pipeline, context, role, self._exchange)
        workers = self._row_workers(context, role, source)
        workers += [tables.worker] if tables else []
        if role in pipeline.config.followed and pipeline.config.partition is None:
            workers.append(MigrationWatcher(ranged, role).worker)
        workers += reference_watchers(ranged, role)
        workers += copy_meters(ranged, pipeline.routes, role)
        workers += [sequences.worker] if sequences else []
        return with_guard(pipeline, self.context, role, workers, source)

    def _row_workers(self, context: WorkerContext, role: str, source: Source) -> list[Worker]:
        pipeline = self.pipeline
        triggers = trigger_keeper(pipeline, context, role)
        before_write = triggers.before_write if triggers else None
        compounds = WholeDocuments(pipeline.config, pipeline.state)
        outbound = OutboundFlows(pipeline, context, role, source, self._exchange, extend, compounds, before_write)
        deliveries = {name: each for name, each in outbound.deliveries.items() if each.route.is_comparable}
        workers = [*describers(context, role), *source.workers.values(), *outbound.workers]
        if self.partitions is not None and (joint := layout.joint_flows(pipeline.config, role)):
            writer = JointWriter(context, self.partitions.exchange, role, joint, before_write).worker
            writer.has_record = self.partitions.has_record
            workers.append(writer)
        if self.partitions is not None and any(role in held_systems(self.config, name) for name in pipeline.mergers):
            from crdtsync.hub.stages.derived.holds import (
                grant_holds,  # only a hub that has a derived entity loads those
            )

            job = partial(grant_holds, pipeline.state, self.partitions.exchange.cuts, role)
            workers.append(Worker(context, f"holds/{role}", job))
        gatekeeper = Gatekeeper(pipeline, context, role, source, deliveries.values())
        workers += [gatekeeper.worker] if gatekeeper.is_needed else []
        workers += restorers(pipeline, context, role)
        verifier = Verifier(pipeline, context, role, source, deliveries, self._budget)
        workers += [verifier.worker] if verifier.has_flows else []
        return [*workers, triggers.worker] if triggers else workers

    def _write_heartbeat(self) -> None:
        beat = {
            "time": self.pipeline.clock.time(),
            "seen": heartbeats.times_seen(self.pipeline.state),
            "started": self._started,
            "stopped": self._stopped,
            "address": self.address,
            "failover_after": self.config.hub.failover_after,
            "systems": list(self.config.systems),
            "roles": [*self._held, *self._released],
            "workers": {name: each for name, each in self.workers().items() if _is_reported(name, each)},
            "format": state.FORMAT_MAX,
            "id_blocks": True,  # it can read them; see schema/ids/blocks.py
            "awaited": self._awaited,
        }
        self._heartbeat.write(beat | self._coordination.heartbeat(), is_alone=self._coordination.roles.alone)

    def workers(self) -> dict[str, dict[str, Any]]:
        """The state of each task on this node, by names such as `stream/erp` and `out/cache.product`."""
        of_roles = {worker.name: worker.status() for workers in list(self._held.values()) for worker in workers}
        refused = {"additions": {"state": "retrying", "error": self._refusal, "failures": 1, "succeeded": 0.0}}
        return of_roles | self._coordination.workers() | (refused if self._refusal else {})


def _is_reported(name: str, status: dict[str, Any]) -> bool:
    """Each entity has followers, which would fill the heartbeat.  Of those and of meters only failures matter."""
    return bool(status["failures"]) or not name.startswith(("records/", "links/", "progress/"))
