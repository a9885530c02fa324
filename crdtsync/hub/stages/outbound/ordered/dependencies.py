"""The conditions under which one flow into a database waits for another."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence, Set

from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.recovery import waits
from crdtsync.hub.rules.migrations.holds import load_holds
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.outbound.batches import Reasons
from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.ordered.tables import Tables, first_copy_awaited_by
from crdtsync.hub.stages.outbound.ordered.transaction import Compounds
from crdtsync.hub.tasks.lifecycle import conditions

log = logging.getLogger("crdtsync.hub")


def _waits_for_person(delivery: Delivery) -> bool:
    """Whether a migration holds the flow's table until a person has acted."""
    flow, context = delivery.flow, delivery.worker.context
    tracker = context.tracker(flow.system)
    if not (flow.table_like or tracker.is_used) or (reason := tracker.reason_to_wait(flow)) is None:
        return False
    if reason.condition in (conditions.COPY_SCHEMA, conditions.CONVERSION):
        questions = flow_conflicts.open_conflicts(context.store, flow_conflicts.LOSSY)
        losses = load_holds(context.store, flow.table_like or flow.system).losses
        joined = (each.entity for each in losses if each.topic == "type" and each.conflict and each.is_followed is None)
        return flow.entity in joined or any(row["entity"] == flow.entity for row in questions)
    return reason.condition in (conditions.KEY, conditions.RENAME, conditions.EMPTIED_COLUMN)


def waiting_briefly(waiting: Reasons, paused: Set[Delivery]) -> list[Delivery]:
    """Return the flows that wait for no person, neither themselves nor through a relative."""
    by_name = {each.flow.name: each for each in waiting}
    causes = {
        each: by_name[reason.subject] if reason.condition is conditions.RELATIVE else each
        for each, reason in waiting.items()
        if each not in paused
    }
    lasting = {
        each
        for each in set(causes.values())
        if waiting[each].condition.awaits is conditions.Awaited.PERSON or _waits_for_person(each)
    }
    return [each for each, cause in causes.items() if cause not in lasting]


class Dependencies:
    """Serves one delivery loop."""

    def __init__(
        self, pipeline: Pipeline, system: Sequence[Delivery], compounds: Compounds, tables: Callable[[], Tables]
    ) -> None:
        """`system` has all flows into the database.  `tables` may have to ask the database."""
        self._pipeline, self._system, self._compounds, self._tables = pipeline, system, compounds, tables
        self._keyless = [each.flow for each in system if each.flow.is_keyless]
        self._awaited: dict[Delivery, str] = {}  # the flow whose first copy each waits for

    def reasons_to_wait(self, flows: Sequence[Delivery], own: Reasons, paused: Set[Delivery]) -> Reasons:
        """Return the flows that still have to wait for their `own` reasons, and those that have to wait with them."""
        waiting = dict(own) if len(own) == len(flows) else self._with_relatives(flows, own, paused)
        active = [each for each in flows if each not in waiting and each not in paused]
        waiting |= self._for_parents(active, waiting.keys() | paused)
        for each, reason in self._for_documents([each for each in waiting if each not in paused]).items():
            if each in active:
                waiting.setdefault(each, reason)
        return waiting

    def for_children(self, flows: Sequence[Delivery]) -> Reasons:
        """Return the flows whose moves would cascade to a table without a key whose rows are not up to date."""
        pipeline, reasons = self._pipeline, Reasons()
        for child in self._keyless:
            readers = [pipeline.routes[each.name] for each in pipeline.config.flows_about(child.entity) if each.inbound]
            names = (child.name, *(each.flow.name for each in readers))
            paused = (conditions.CHILD_ROWS.about(name) for name in names if pipeline.state.is_paused(name))
            if reason := next(paused, None) or waits.reason_to_hold_moves(pipeline.state, readers):
                moving = (each for each in flows if each.has_moves)
                reasons |= {
                    each: reason for each in moving if child.name in self._tables().followers_of([each.flow.name])
                }
        return reasons

    def _with_relatives(self, flows: Sequence[Delivery], own: Reasons, paused: Set[Delivery]) -> Reasons:
        """The flows that have to read first, and those whose rows would be refused without theirs."""
        # A reason may have ended between the checks of two flows.
        waiting = {each: reason for each in own if (reason := each.reason_to_wait())}
        waiting |= self.for_children([each for each in flows if each not in waiting and each not in paused])
        causes: dict[str, str] = {}  # by flow, the relative that has a reason of its own
        whole_families: set[str] = set()  # the flows that wait with all their relatives
        for each in (each for each in waiting if each.first_copy.is_done and each not in paused):
            if (name := each.flow.name) in whole_families:
                continue
            if waiting[each].condition is conditions.CHILD_ROWS or _waits_for_person(each):
                # That can take days, so a parent rather has a deletion refused.
                family = self._tables().dependents([name])
            else:
                whole_families |= (family := self._tables().relatives([name]))
            causes = dict.fromkeys(family, name) | causes
        for each in flows:
            if each.flow.name in causes and each not in waiting:
                waiting[each] = conditions.RELATIVE.about(causes[each.flow.name])
        return waiting

    def _for_parents(self, active: list[Delivery], resting: Set[Delivery]) -> Reasons:
        uncopied = {each.flow.name: each for each in self._system if not each.first_copy.is_done}
        read = {flow for flow, each in uncopied.items() if each.first_copy.is_read()}
        ready = {flow for flow in read if uncopied[flow] not in resting}
        before, self._awaited, reasons = self._awaited, {}, Reasons()
        for each in (each for each in active if each.flow.name in uncopied):
            flow, tables = each.flow.name, self._tables()
            # The first copies of a whole and of its parts go together.
            others = {name for name in tables[flow].ancestors if name in uncopied}
            others -= {name for name in others if self._is_part_of(each, uncopied[name])}
            if awaited := first_copy_awaited_by(flow, tables, others, ready):
                self._awaited[each] = awaited
                is_unread_cycle = flow in tables[awaited].ancestors and awaited not in read
                reasons[each] = (conditions.CYCLE if is_unread_cycle else conditions.PARENT).about(awaited)
                if each not in before:
                    log.info("%s waits for the first copy of %s, whose table it refers to", flow, awaited)
        return reasons

    def _for_documents(self, held: Sequence[Delivery]) -> Reasons:
        """An order's first copy waits with that of its lines, and the other way round."""
        uncopied, reasons = [each for each in self._system if not each.first_copy.is_done], Reasons()
        for whole in (each for each in uncopied if self._compounds.parts_of(each.flow.entity)):
            causes = (
                each
                for each in held
                if each is whole or (self._is_part_of(each, whole) and not self._waits_on(each, whole))
            )
            if (cause := next(causes, None)) is not None:
                document = [whole, *(part for part in uncopied if self._is_part_of(part, whole))]
                reasons |= dict.fromkeys(document, conditions.DOCUMENT.about(cause.flow.name))
        return reasons

    def _is_part_of(self, part: Delivery, whole: Delivery) -> bool:
        return part.flow.entity in self._compounds.parts_of(whole.flow.entity)

    def _waits_on(self, delivery: Delivery, other: Delivery) -> bool:
        """Whether the first copy that it waits for waits for the other's in turn."""
        return delivery in self._awaited and other.flow.name in self._tables()[self._awaited[delivery]].ancestors
