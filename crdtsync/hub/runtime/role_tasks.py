"""Builds the tasks of each role: those that merge, and those that run one system."""

from __future__ import annotations

from functools import partial

from crdtsync.hub.commerce.deliveries import extend
from crdtsync.hub.commerce.orders.together import WholeDocuments
from crdtsync.hub.config.derived import held_systems
from crdtsync.hub.relay.releases import Releases
from crdtsync.hub.rules.roles import MERGE
from crdtsync.hub.runtime import continuity, merging, reconfiguration, upgrade
from crdtsync.hub.runtime.alerts.gauges import log_meters
from crdtsync.hub.runtime.alerts.watcher import Watcher
from crdtsync.hub.runtime.identities import with_guard
from crdtsync.hub.runtime.inventories import inventory_takers
from crdtsync.hub.runtime.partitions import PartitionHost, look_for_strays
from crdtsync.hub.runtime.progress import copy_meters
from crdtsync.hub.runtime.pulses import pulse_takers
from crdtsync.hub.runtime.upkeep import Upkeep
from crdtsync.hub.safety.verification.verifier import Verifier
from crdtsync.hub.safety.withheld.gatekeeper import Gatekeeper
from crdtsync.hub.schema.new_tables.watcher import MigrationWatcher
from crdtsync.hub.schema.publisher import forget_former_systems, publisher
from crdtsync.hub.schema.tables.describer import describers
from crdtsync.hub.schema.tables.keeper import table_keeper
from crdtsync.hub.schema.tables.references import reference_watchers
from crdtsync.hub.schema.tables.sequences import sequence_keeper
from crdtsync.hub.schema.trigger_keeper import trigger_keeper
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker, WorkerContext
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.kept.restorer import restorers
from crdtsync.hub.stages.outbound.delivery import FlowParts
from crdtsync.hub.stages.outbound.flows import OutboundFlows
from crdtsync.hub.stages.outbound.ordered.joint import JointWriter
from crdtsync.hub.stages.partitions import layout
from crdtsync.hub.stages.partitions.exchange import Exchange
from crdtsync.hub.tasks.budget import Budget


class RoleTasks:
    def __init__(
        self,
        pipeline: Pipeline,
        context: WorkerContext,
        upkeep: Upkeep,
        partitions: PartitionHost | None,
        exchange: Exchange | None,
    ) -> None:
        """The main hub of a file with partitions has both `partitions` and `exchange`, and a partition the latter."""
        self._pipeline, self._context, self._upkeep = pipeline, context, upkeep
        self._partitions, self._exchange = partitions, exchange
        self._budget = Budget()  # for all verification on this node
        self._watcher = Watcher(context)

    def of(self, role: str) -> list[Worker]:
        """Return the tasks of a role, for the pipeline's present file.  They have not started."""
        pipeline, context = self._pipeline, self._context
        if role == MERGE:
            continuity.carry_places(pipeline)  # first, since it needs the cursors of flows that are gone
            reconfiguration.drop_leftovers(pipeline)
            forget_former_systems(pipeline.config, pipeline.state)
            upgrade.skip_empty_entities(pipeline)
            upgrade.read_long_keys(pipeline)
            found = [
                *merging.workers(pipeline, context, self._exchange, self._budget),
                *self._upkeep.workers(context),
                *self._watcher.workers(),
                Worker(context, "upgrade", partial(upgrade.convert, pipeline), lane="upkeep"),
            ]
            if self._partitions is not None:
                found.append(Worker(context, "strays", partial(look_for_strays, pipeline.config.whole)))
            return found
        return self._system_workers(role)

    def _system_workers(self, role: str) -> list[Worker]:
        """The ranges of ids come first, then the tables, and then all that reads or writes rows."""
        pipeline = self._pipeline
        sequences = sequence_keeper(self._context, role)
        ranged = self._context.requiring(sequences.reason_to_wait) if sequences else self._context
        tables = table_keeper(pipeline, ranged, role)
        context = ranged.requiring(tables.reason_to_wait) if tables else ranged
        facts = publisher(ranged, role)
        context = context.requiring(facts.reason_to_wait) if facts else context
        source = Source(pipeline, context, role, self._exchange)
        workers = self._row_workers(context, role, source)
        workers += [each.worker for each in (tables, facts) if each]
        if role in pipeline.config.followed and pipeline.config.partition is None:
            workers.append(MigrationWatcher(ranged, role).worker)
        workers += reference_watchers(ranged, role)
        workers += inventory_takers(self._context, role)
        workers += pulse_takers(self._context, role)
        workers += log_meters(self._context, role)
        workers += copy_meters(ranged, pipeline.routes, role)
        if pipeline.state.is_sites_copy and pipeline.config.systems[role].subset:
            workers.append(Worker(self._context, f"releases/{role}", Releases(pipeline, role).run))
        workers += [sequences.worker] if sequences else []
        return with_guard(pipeline, self._context, role, workers, source)

    def _row_workers(self, context: WorkerContext, role: str, source: Source) -> list[Worker]:
        pipeline = self._pipeline
        triggers = trigger_keeper(pipeline, context, role)
        before_write = triggers.before_write if triggers else None
        compounds = WholeDocuments(pipeline.config, pipeline.state)
        outbound = OutboundFlows(pipeline, context, role, source, self._exchange, _extend, compounds, before_write)
        deliveries = {name: each for name, each in outbound.deliveries.items() if each.route.is_comparable}
        workers = [*describers(context, role), *source.workers.values(), *outbound.workers]
        if self._partitions is not None and (joint := layout.joint_flows(pipeline.config, role)):
            writer = JointWriter(context, self._partitions.exchange, role, joint, before_write).worker
            writer.has_record = self._partitions.has_record
            workers.append(writer)
        is_held = (role in held_systems(pipeline.config.whole, name) for name in pipeline.mergers)
        if self._partitions is not None and any(is_held):
            from crdtsync.hub.stages.derived.holds import (
                grant_holds,  # only a hub that has a derived entity loads those
            )

            job = partial(grant_holds, pipeline.state, self._partitions.exchange.cuts, role)
            workers.append(Worker(context, f"holds/{role}", job))
        gatekeeper = Gatekeeper(pipeline, context, role, source, deliveries.values())
        workers += [gatekeeper.worker] if gatekeeper.is_needed else []
        workers += restorers(pipeline, context, role)
        verifier = Verifier(pipeline, context, role, source, deliveries, self._budget)
        workers += [verifier.worker] if verifier.has_flows else []
        return [*workers, triggers.worker] if triggers else workers


def _extend(parts: FlowParts) -> None:
    if parts.route.flow.is_saga:
        from crdtsync.hub.stages.sagas.calls import make_calls  # only a hub that has one loads the HTTP connector

        make_calls(parts)
    else:
        extend(parts)
