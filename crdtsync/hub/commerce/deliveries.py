"""Adds the order cycle and the stock levels to the delivery of a flow."""

from __future__ import annotations

from functools import partial
from itertools import chain

from crdtsync.hub.commerce import reviews
from crdtsync.hub.commerce.actions.planner import ActionPlanner
from crdtsync.hub.commerce.actions.starts import scanned_sources, sources_about
from crdtsync.hub.commerce.shops import is_action, is_shop
from crdtsync.hub.commerce.stock.levels import LevelWrites
from crdtsync.hub.commerce.stock.unexplained import Judge
from crdtsync.hub.config.ids import is_database
from crdtsync.hub.config.routes import Route
from crdtsync.hub.recovery import waits
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.stages.inbound.log_waits import LogWait, has_read_until
from crdtsync.hub.stages.outbound.delivery import FlowParts, Interrupted
from crdtsync.hub.stages.outbound.dues import DueRecords
from crdtsync.hub.stages.outbound.first_copy import is_backfilled
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import Reason
from crdtsync.hub.tasks.steps import Steps


def extend(parts: FlowParts) -> None:
    pipeline, route, store = parts.pipeline, parts.route, parts.pipeline.state
    config, routes = pipeline.config, pipeline.routes
    if parts.first_copy.is_new and reviews.has_products(config, route.flow):
        reviews.note_start(store, route.flow)
    if isinstance(parts.dues, DueRecords) and is_action(config, route.flow):
        parts.planner = planner = ActionPlanner(pipeline, route)
        parts.dues.is_forced = lambda request: "replay" in request  # only that sends what the planner has held back
        sources = scanned_sources(config, routes, route.flow)
        parts.checks.append(partial(_incomplete_source, store, sources))
        # A restored hub, or a successor, can have a state that the shop has had already, and a later one in a log.
        logs = LogWait(pipeline, parts.worker.context.progress, sources)
        parts.checks.append(partial(logs.reason_to_wait, store.clock.time()))
        parts.chores.append(partial(_set_old_actions_aside, parts, planner))
    if isinstance(parts.planner, TwoWay) and route.offers and isinstance(parts.planner.levels, LevelWrites):
        judge = Judge(
            pipeline, route, parts.planner.levels, parts.source, partial(has_read_until, parts.worker.context)
        )
        parts.chores.append(partial(_judge_levels, parts, judge))
    if parts.is_ordered and not parts.first_copy.is_done and (sources := sources_about(config, routes, route.flow)):
        # A shipment that a backfill finds counts as old, so no new order comes before that is complete.
        parts.checks.append(partial(_unread_before_first_copy, parts, sources))
    tables = _tables_to_read_first(config, route) if is_shop(config, route.flow.system) else []
    if not parts.first_copy.is_done and (awaited := [routes[each.name] for each in tables if each.backfill]):
        parts.checks.append(partial(_unread_before_first_copy, parts, awaited))


def _tables_to_read_first(config: HubConfig, shop: Route) -> list[Flow]:
    """Return the flows without whose rows a shop would get wrong values.

    An ERP can have a product's price and stock in several tables.  And until its level is read, the ledger has the
    shop's own, from which the hub would take the margin before anybody is asked which level is right.
    """
    readers = [each for each in config.flows_about(shop.flow.entity) if each.inbound]
    adapted = [each for each in readers if each.adapt]
    ledgers = {name for offer in shop.offers.values() if offer.margin for name in offer.ledgers}
    tables = (each for each in readers if is_database(config, each.system) and not (each.movements or each.dry_run))
    counting = [each for each in tables if each.counts is not False and ledgers.intersection(each.map or each.fields)]
    return (adapted if len(adapted) > 1 else []) + counting


def _incomplete_source(store: State, sources: list[Route]) -> Reason | None:
    """Until a source is read completely, a shipment may lack lines, or a restore may have brought it back."""
    for each in sources:
        if not is_backfilled(store, each):
            return conditions.BACKFILL.about(each.flow.name)
        if reason := waits.reason_to_wait(store, "rely on records", [each.flow]):
            return reason
    return None


def _unread_before_first_copy(parts: FlowParts, sources: list[Route]) -> Reason | None:
    for each in () if parts.first_copy.is_done else sources:
        if not is_backfilled(parts.pipeline.state, each):
            return conditions.BACKFILL.about(each.flow.name)
    return None


def _set_old_actions_aside(parts: FlowParts, planner: ActionPlanner) -> Steps[bool]:
    if planner.start.prepared != parts.route.fingerprint:
        for _ in chain(planner.lines.index_existing() if planner.lines else (), planner.set_old_aside()):
            yield 0
            if parts.worker.stopping or parts.worker.paused:
                raise Interrupted
        planner.start.prepared = parts.route.fingerprint
        parts.pipeline.state.rows.put(state.ACTIONS + parts.route.flow.name, planner.start)
    return False


def _judge_levels(parts: FlowParts, judge: Judge) -> Steps[bool]:
    yield from ()
    return judge.run(parts.worker.connector)
