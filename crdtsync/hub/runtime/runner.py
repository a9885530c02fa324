"""A running hub: it takes and releases roles, and starts and stops their tasks."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crdtsync.errors import BucketLoading, ConfigError, ListenFailed, MembershipMisuse, StartingOver
from crdtsync.hub.commerce.actions.starts import note_starts
from crdtsync.hub.config import added, load
from crdtsync.hub.config.counters import ANSWERS
from crdtsync.hub.config.sites import office
from crdtsync.hub.operations.partitions import in_partition
from crdtsync.hub.relay.task import pass_last_heartbeat_on, relay
from crdtsync.hub.rules.ids.new_references import note_new_references
from crdtsync.hub.rules.ids.origins import store_origins
from crdtsync.hub.rules.roles import MERGE, heartbeat_interval
from crdtsync.hub.runtime import continuity, reconfiguration, upgrade
from crdtsync.hub.runtime.alerts.gauges import DiskMeter
from crdtsync.hub.runtime.coordination import coordination_for
from crdtsync.hub.runtime.heartbeat_writer import HeartbeatWriter
from crdtsync.hub.runtime.identities import expect_witnesses, follow_systems
from crdtsync.hub.runtime.partitions import PartitionHost
from crdtsync.hub.runtime.pulses import Pulses
from crdtsync.hub.runtime.receivers import Receivers
from crdtsync.hub.runtime.reloading import checks
from crdtsync.hub.runtime.reloading.reloader import Reloader, Target
from crdtsync.hub.runtime.role_tasks import RoleTasks
from crdtsync.hub.runtime.upkeep import Upkeep
from crdtsync.hub.runtime.upkeep.purging import purge
from crdtsync.hub.schema.tables.describer import publish_names
from crdtsync.hub.schema.tables.sequences import set_ranges
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.core.layouts import Standing
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.stages.gate.addresses import note_addresses
from crdtsync.hub.stages.inbound.webhooks import WebhookApp
from crdtsync.hub.stages.partitions import layout
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.stages.tracing.startup import check_tracing, replace_spans, spans_for
from crdtsync.hub.store import sites, state
from crdtsync.hub.store.feeds import Changes
from crdtsync.hub.store.inventory import removed_sites, retirement, usage
from crdtsync.hub.store.logs import heartbeats, purges, reloads
from crdtsync.hub.store.logs.stats import Totals
from crdtsync.hub.store.state import State
from crdtsync.hub.store.successors import kept_additions
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason
from crdtsync.hub.tasks.lifecycle.waits import WaitTracker
from crdtsync.hub.tasks.steps import Scheduler, Steps, Wait
from crdtsync.hub.tasks.threads import Threads
from crdtsync.version import __version__

if TYPE_CHECKING:
    from crdtsync import Node

log = logging.getLogger("crdtsync.hub")

STOP_SECONDS = 5  # a call to a system that takes longer is abandoned; it is repeated after the next start


def run(
    node: Node,
    config: HubConfig | str | os.PathLike[str],
    *,
    places_partitions: bool = True,
    has_set_ranges: bool = False,
    scheduler: Scheduler | None = None,
    reload_workers: Callable[[HubConfig], None] | None = None,
) -> Hub:
    """Start a hub on an open node, from a hub file or its loaded form.  Stop it before closing the node.

    It runs the partitions whose buckets the node holds.  With `places_partitions` it first adds all of those.
    It returns once the databases that answer have their ranges of ids, unless the caller `has_set_ranges`.
    `scheduler` steps its tasks in place of threads, as the simulator does.
    `reload_workers` gives a reloaded file to the node's worker processes, and returns once none runs the old one.
    Raises ConfigError and ListenFailed.  A system that is down is no error: the hub keeps trying.
    """
    config = config if isinstance(config, HubConfig) else load(config)
    if not has_set_ranges:
        set_ranges(node, config)
    return Hub(node, config, places_partitions=places_partitions, scheduler=scheduler, reload_workers=reload_workers)


def run_partitions(node: Node, config: HubConfig) -> PartitionHost:
    """Run only the partitions whose buckets the node holds, as a worker does.  Stop it before closing the node."""
    host = _partition_host(node, config)
    host.start(places=False)
    return host


def _partition_host(node: Node, config: HubConfig) -> PartitionHost:
    return PartitionHost(node, config, lambda part, exchange: Hub(node, part, _exchange=exchange))


class Hub:
    """A context manager.  `config` is the file that it runs now."""

    def __init__(
        self,
        node: Node,
        config: HubConfig,
        *,
        places_partitions: bool = True,
        scheduler: Scheduler | None = None,
        reload_workers: Callable[[HubConfig], None] | None = None,
        _exchange: Exchange | None = None,
    ) -> None:
        store = State(node, config.hub.bucket)
        store.check_held()
        is_new_site = node.config.is_site and store.rows.get(state.HEARTBEATS + node.name) is None
        if is_new_site and config.site not in sites.load_file(store).sites:
            raise BucketLoading("The office has not sent this site its first copy yet.")
        self._scheduler, self._reload_workers = scheduler or Threads(), reload_workers
        target = Target(lambda: self.config, self.check_file, self._reload_partitions, self._take_file)
        self._reloader = Reloader(target, config, store, self._scheduler)
        file = (added.with_additions if config.partition is None else layout.with_stored_namings)(config, store)
        config = file if file.partition is not None else layout.main_part(file)
        self.node, self.config, self.pipeline = node, file, Pipeline(node, config, spans_for(config, node.name))
        self.pipeline.state.hub_node = node.name if config.partition is None else ""
        self.context = WorkerContext(config, self.pipeline.state, self.pipeline.stats, in_partition)
        self.partitions: PartitionHost | None = None  # runs those of the file's partitions that this node holds
        self._adopt()
        upgrade.leave_format_1(self.pipeline)
        heartbeats.adopt_former_cluster(self.pipeline.state)
        expect_witnesses(config, self.pipeline.state, self.context.witnesses)
        self._coordination = coordination_for(self.pipeline.state, config)
        self._held: dict[str, list[Worker]] = {}
        self._released: dict[str, list[Worker]] = {}  # their tasks are still ending
        self._stopped, self._started = False, self.pipeline.clock.time()
        self._is_draining = False  # its tasks are ending for a reload, and its roles stay this node's
        self._is_retired = False  # `hub remove` has ended its work for good
        self._has_left = False  # its site has been removed, and it has written its last heartbeat
        self._drain = WaitTracker(self.pipeline.clock)  # of the tasks in `_released`
        self._receivers = Receivers(self.pipeline, self.context.backpressure)
        self._receivers.configure(file)
        self._upkeep, self._disk = Upkeep(self.pipeline), DiskMeter(self.pipeline.state)
        self._supervisor = Worker(self.context, "roles", self._supervise)
        self._purger = Worker(self.context, "purge", partial(purge, store))
        self._relay: Worker | None = None
        self._pulses = Pulses(self.context)
        self._heartbeat = HeartbeatWriter(self.pipeline.state, self.pipeline.stats)
        self._watching = ExitStack()
        try:
            self._watching.enter_context(closing(Changes(store, state.PAUSED, self.context.changed)))
            of_sites = sites.SITES, sites.OFFICE, sites.FILE
            for prefix in (added.ADDITIONS, ANSWERS, reloads.REQUEST, retirement.RETIRED, *of_sites):
                self._watching.enter_context(closing(Changes(store, prefix, self._reloader.due)))
            self._watching.enter_context(closing(Changes(store, purges.REQUEST, self._reloader.due, store.log_name)))
            if self.pipeline.spans:
                self.pipeline.spans.tracer.open()
            self._publish()
            if config is not file:
                self.partitions = _partition_host(node, file)
                _exchange = self.partitions.exchange
                self.partitions.start(places=places_partitions)
            self._tasks = RoleTasks(self.pipeline, self.context, self._upkeep, self.partitions, _exchange)
            self._coordination.start(self._scheduler)
            self._beat()
        except BaseException:
            self._shut_down()
            raise
        self._supervisor.start(self._scheduler)
        for name, system in config.systems.items():
            if system.nodes and not config.sites and not {node.name, *node.members()}.intersection(system.nodes):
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

    @property
    def is_outdated(self) -> bool:
        """Whether it is a partition whose tables have got new names, so that its host has to start it again."""
        return self._reloader.is_outdated

    @property
    def address(self) -> str:
        """The `host:port` at which it receives webhooks, or empty."""
        return self._receivers.address

    def reload(self, config: HubConfig | None = None, *, timeout: float = 120) -> list[str]:
        """Read the hub's file again, or take `config` in its place.  Returns sentences that say what has changed.

        It concerns this node only.  After a ConfigError or ListenFailed the hub goes on as it was.  After `timeout`
        seconds it raises WaitTimeout, and the reload goes on.
        """
        return self._reloader.reload(config, timeout)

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
                if self._relay is not None:
                    pass_last_heartbeat_on(self.pipeline.state)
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
        return self._receivers.new_app()

    def _lacks_whole_file(self) -> bool:
        """Another hub then brings the shared state in line with the file."""
        return bool(self.pipeline.config.site or kept_additions(self.pipeline.state))

    def _adopt(self) -> None:
        """Bring the state in line with the pipeline's entities and flows.  Raises ConfigError."""
        pipeline = self.pipeline
        pipeline.layouts.stop_merging()
        reconfiguration.check(pipeline)
        if self._lacks_whole_file():
            return
        store_origins(pipeline.config, pipeline.state)
        for _, sentence in continuity.note(pipeline):
            log.warning("%s", sentence)
        note_starts(pipeline.config, pipeline.state, pipeline.routes)

    def _publish(self) -> None:
        pipeline = self.pipeline
        self._validate_calls()
        if self._lacks_whole_file():
            return
        if pipeline.config.partition is None:
            added.note_written_tables(self.config, pipeline.state)
            usage.note_file(self.config, pipeline.state)
        note_new_references(pipeline.config, pipeline.state)
        note_addresses(pipeline.state, pipeline.routes)
        reconfiguration.publish(pipeline)
        publish_names(pipeline.config, pipeline.state)
        if pipeline.config.partition is None:
            office.share(self.config, pipeline.state)

    def check_file(self, file: HubConfig) -> None:
        """Raise the ConfigError or ListenFailed that a reload with this whole file would.  It changes nothing."""
        partitions_max = 0 if self.partitions is None else self.partitions.count_max
        checks.check_state(self.pipeline.state, self.config, file, partitions_max)
        self._receivers.check(self.config, file)
        if file.hub.tracing != self.config.hub.tracing:
            check_tracing(file, self.node.name)

    def _reload_partitions(self, file: HubConfig) -> None:
        if self.partitions is not None:
            self.partitions.reload(file)
            if self._reload_workers is not None:
                self._reload_workers(file)

    def _take_file(self, file: HubConfig) -> None:
        """Go through the steps of a start.  No task of a role may be running.  Raises ConfigError and ListenFailed."""
        with self.pipeline.lock:  # the relay is running
            self._start_with(file)

    def _start_with(self, file: HubConfig) -> None:
        before, store = self.config, self.pipeline.state
        try:
            self._configure(file, renews_tls=file.as_loaded is not before.as_loaded)
        except (ConfigError, ListenFailed):
            self._configure(before, renews_tls=file.hub != before.hub)
            raise
        self.config = file
        follow_systems(before, file, store, self.context.witnesses)
        if checks.has_other_coordination(before, file):
            self._coordination.stop()
            self._coordination = coordination_for(store, self.pipeline.config)
            self._coordination.start(self._scheduler)
        self._coordination.roles.configure(self.pipeline.config)
        if file.hub.tracing != before.hub.tracing:
            self.pipeline.spans = replace_spans(self.pipeline.spans, file, self.node.name)
        self._publish()

    def _configure(self, file: HubConfig, *, renews_tls: bool) -> None:
        self.pipeline.configure(layout.main_part(file))
        self.context.configure(self.pipeline.config)
        self._receivers.configure(file, renews_tls=renews_tls)
        self._adopt()

    def _validate_calls(self) -> None:
        """Have this node refuse the programs' invalid writes, whether or not it merges."""
        by_prefix = {f"{entity}:": merger.write_checks for entity, merger in self.pipeline.mergers.items()}
        validators = {prefix: each.check_call for prefix, each in by_prefix.items() if each.checks_calls}
        self.pipeline.state.bucket.set_validators(validators)

    def _shut_down(self) -> None:
        workers = [worker for workers in (*self._held.values(), *self._released.values()) for worker in workers]
        workers += filter(None, (self._purger, self._relay))
        for worker in workers:
            worker.stop()
        self._reloader.stop(STOP_SECONDS)
        self._receivers.close()
        deadline = self.pipeline.clock.monotonic() + STOP_SECONDS
        for worker in workers:
            worker.join(deadline - self.pipeline.clock.monotonic())
        self._held, self._released = {}, {}
        if self.partitions is not None:
            self.partitions.stop()
        self._coordination.stop()
        self._watching.close()
        self.pipeline.state.bucket.set_validators({})
        self.pipeline.layouts.stop_merging()
        if self.pipeline.spans:
            self.pipeline.spans.tracer.close()

    def _supervise(self, worker: Worker) -> Steps[None]:
        yield from self._await_beat(worker)
        if not worker.stopping:
            self._reloader.due.clear()
            self._beat()
            if not self._heartbeat.is_holding_back:
                self._upkeep.sample()
            worker.succeeded()

    def _await_beat(self, worker: Worker) -> Steps[None]:
        """Wait for the next heartbeat.  Each step of a reload ends the wait, as does the end of the old tasks."""
        seconds = heartbeat_interval(self.config)
        if worker.failures:
            yield seconds
        elif self._is_draining and (ending := self._ending()):
            deadline = worker.clock.monotonic() + seconds
            for each in ending:
                yield Wait(each.ended, deadline - worker.clock.monotonic())
        else:
            yield Wait(self._reloader.due, seconds)

    def _ending(self) -> list[Worker]:
        return [each for workers in self._released.values() for each in workers if not each.join(0)]

    def _follow_reload(self) -> None:
        self._reloader.look()
        self._is_draining = self._reloader.is_draining
        if self._is_draining:
            self._release(set(self._held))
            if not self._ending():
                self._reloader.go_on()
                self._is_draining = self._reloader.is_draining

    def _start_purge(self) -> None:
        if self._purger.join(0) and purges.due(self.pipeline.state):
            self._purger = Worker(self.context, "purge", partial(purge, self.pipeline.state))
            self._purger.start(self._scheduler)

    def _follow_relay(self, *, merges: bool) -> None:
        """The relay runs on the node that merges, from the first site on.  It outlasts a reload."""
        if self._relay is None:
            if merges and self.config.sites is not None and not self.config.site:
                self._relay = Worker(self.context, "relay", partial(relay, self.pipeline))
                self._relay.start(self._scheduler)
        elif self._relay.join(0):
            self._relay = None
        elif not merges:
            self._relay.stop()

    def _leave(self) -> None:
        """End the work of a site that has been removed.  Its last heartbeat tells the removal that it may go on."""
        if not self._is_retired:
            log.error("%s %s", removed_sites.explanation(self.node.name), removed_sites.CLEAN_UP)
            self._receivers.close()
        self._is_retired, self._is_draining = True, False
        self._release(set(self._held))
        with suppress(StartingOver):
            self._write_heartbeat()
        self._has_left = not self._released

    def _beat(self) -> None:
        if self._has_left or removed_sites.notice(self.config, self.pipeline.state):
            self._leave()
            return
        self._follow_reload()
        self._start_purge()
        self._release(set())
        terms = self._coordination.terms(set(self._held), set(self._released))
        self._is_retired = self._is_retired or retirement.is_retired(self.pipeline.state)
        wanted, alone = set() if self._is_retired else set(terms), self._coordination.roles.alone
        if alone != self.pipeline.layouts.standing.alone and MERGE in self._held:
            wanted.discard(MERGE)  # to start again with the tasks that several hubs need
        self._release(set(self._held) - wanted)
        starting = sorted(wanted - set(self._held) - set(self._released)) if not self._is_draining else []
        roles = {*self._held, *starting}
        self._follow_relay(merges=MERGE in {*terms, *self._released})
        format = self._follow_format(merging=MERGE in roles)
        if not alone:
            self.pipeline.change_log.leave_overtaken_segments()
        standing = Standing(format, MERGE in roles, alone, frozenset(roles - {MERGE}))
        if self._is_draining:  # the roles stay this node's, so the tasks that are ending still merge their pages
            standing = replace(self.pipeline.layouts.standing, format=format, alone=alone)
        self.pipeline.layouts.take_standing(standing)
        for role in starting:
            self._held[role] = self._tasks.of(role)
            for worker in self._held[role]:
                worker.term = terms[role]
                worker.start(self._scheduler)
            log.log(logging.DEBUG if alone else logging.INFO, "This node %s", f"runs {role}" if role else "merges")
        self._receivers.recount()
        self._write_heartbeat()
        self._reloader.note_heartbeat()

    def _release(self, roles: set[str]) -> None:
        """Stop the tasks of these roles, and forget the roles whose tasks have ended."""
        for role in sorted(roles):
            log.info("This node stops %s", f"running {role}" if role else "merging")
            self._released[role] = self._held.pop(role)
            for worker in self._released[role]:
                worker.stop()
        if not self._is_draining:  # or the roles would seem to be free meanwhile
            self._released = {
                role: workers for role, workers in self._released.items() if not all(each.join(0) for each in workers)
            }
        self._drain.note(self._reason_to_drain() if self._released else None)

    def _reason_to_drain(self) -> Reason:
        condition = conditions.RELOAD if self._is_draining else conditions.HANDOVER
        if ending := self._ending():
            return (conditions.REMOVAL if self._is_retired else condition).about(f"the task {ending[0].name}")
        return condition.about("the last task" if self.partitions is None else "the last partition")

    def _follow_format(self, *, merging: bool) -> int:
        """Return the format of the state.  The node that merges raises it if the records need a later one."""
        store = self.pipeline.state
        stored: int = store.rows.get(state.FORMAT_KEY, state.FORMAT)
        format = max(stored, self.pipeline.layouts.standing.format)
        if stored < format:  # another hub has started from an earlier copy of the state, and written its format
            store.rows.put(state.FORMAT_KEY, format)
        if merging and format < (wanted := self.pipeline.layouts.wanted_format):
            upgrade.raise_format(self.pipeline, wanted)
            return wanted
        return format

    def _write_heartbeat(self) -> None:
        if self._has_left:
            return
        beat = {
            "time": self.pipeline.clock.time(),
            "is_spoke": not self.node.address,
            "is_edge": self.node.config.is_edge,
            "started": self._started,
            "stopped": self._stopped,
            "address": self.address,
            "failover_after": self.config.hub.failover_after,
            "systems": [self.config.site] if self.config.site else list(self.config.systems),
            "roles": [*self._held, *self._released],
            "workers": {name: each for name, each in self.workers().items() if _is_reported(name, each)},
            "release": __version__,
            # Without these three, a hub of 0.7.0 would take this one for an earlier release.
            "format": state.FORMAT_MAX,
            "id_blocks": True,
            "switches": True,
            "webhooks": self.pipeline.stats.receipts(),
            "retired": self._is_retired,
        }
        if self.config.partition is None:
            beat["reload"] = self._reloader.outcome.as_row()
            beat["gauges"] = self._disk.rows()
            beat["node_warnings"] = [each._asdict() for each in self.node.warnings()]
            beat["pulses"] = self._pulses.exchange(self._held.keys(), self._coordination.roles.alive)
        beat |= self._coordination.heartbeat()
        self._heartbeat.write(beat, self.pipeline.config, is_alone=self._coordination.roles.alone)

    def workers(self) -> dict[str, dict[str, Any]]:
        """The state of each task on this node, by names such as `stream/erp` and `out/cache.product`."""
        of_roles = {worker.name: worker.status() for workers in list(self._held.values()) for worker in workers}
        if (drain := self._drain.current) is not None:
            draining = {"state": "waiting", "waiting_for": drain.as_row()}
            released = (worker for workers in list(self._released.values()) for worker in workers)
            of_roles |= {worker.name: worker.status() | draining for worker in released}
        of_roles |= {each.name: each.status() for each in (self._purger, self._relay) if each and each.failures}
        return of_roles | self._coordination.workers() | self._reloader.workers()


def _is_reported(name: str, status: dict[str, Any]) -> bool:
    """Each entity has followers, which would fill the heartbeat.  Of those and of meters only failures matter."""
    return bool(status["failures"]) or not name.startswith(("records/", "links/", "progress/"))
