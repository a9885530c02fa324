"""Delivers the rows that enter and leave a system's subset.

- The members change only as a turn begins, and all rows that have moved are due in that turn.  So an order comes and
  goes with its lines.  Their keys are stored before the members change, so a kill loses none.
- Each departure is stored with its cause, so that the gate asks only about those that no edit has caused.
- A turn that removes rows first waits until the system's log is read, since the last edits may keep a row there or give
  it another child.  The next turn waits too, so that a row returns only after the echo of its removal.
- An edit can still come between that read and the removal.  The log brings it afterwards, and it counts.  If it is a
  new child, the database refuses the removal, and the whole transaction is undone and planned again.
- Such an attempt counts against the limits only if the edits from before the last one are merged.  Otherwise a slow
  office would use them up, and a customer would stay behind without her earlier orders.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from functools import partial

from crdtsync.hub.config.renames import stored_namings
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.rules.migrations.models import MODELS
from crdtsync.hub.rules.subsets.moves import Move
from crdtsync.hub.rules.subsets.selection import KEYS_AT_ONCE, Selection
from crdtsync.hub.rules.subsets.shape import Shape, Unusable, origins, stored_tables
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.core.worker import Worker
from crdtsync.hub.stages.inbound.source import Source
from crdtsync.hub.stages.outbound.dues import Due
from crdtsync.hub.store import state
from crdtsync.hub.store.first_copies import was_ever_read
from crdtsync.hub.store.logs import merge_requests
from crdtsync.hub.store.logs.cursors import PageMissing
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import MustWait, Reason
from crdtsync.hub.tasks.steps import Steps

LOOK_SECONDS = 1.0  # between two looks for migrations
CHANGES_AT_ONCE = 5000  # that are read under the pipeline's lock
COPIED_LISTS_MAX = 20  # of due keys, which a first copy takes in one turn
UNMERGED_ATTEMPTS = 5  # after which a row leaves although the application keeps editing it
REFUSED_ATTEMPTS = 12  # after which a removal that is refused becomes a dead letter


class Subset:
    """All flows into one system share it.  Its state changes only under the pipeline's lock."""

    def __init__(self, pipeline: Pipeline, system: str, source: Source) -> None:
        config, store = pipeline.config, pipeline.state
        self._pipeline, self._store, self._clock, self._source = pipeline, store, pipeline.clock, source
        self._system, self._selection, self._origins = system, Selection(config, store, system), origins(config)
        flows = [flow for flow in config.flows_of(system) if flow.has_subset and not flow.dry_run]
        self._flows = grouped(flows, lambda flow: flow.entity)
        self._shape: Shape | None = None  # from which the graph is built, or being built
        self._building: Iterator[None] | None = None
        self._reason: Reason | None = None
        self._notes: list[str] = []
        self._look_at, self._models = -math.inf, ""  # the digest of the tables' models at the last look
        # By flow, the stored lists of due keys, and how many of them the turn has taken.
        self._lists = {flow.name: list(store.bucket.keys(self._due_prefix(flow))) for flow in flows}
        self._taken: dict[str, int] = {}
        self._with_causes = set(self._lists)  # the flows for which causes of moves may be stored
        self._clear: set[str] = set()  # the flows whose turn may remove rows
        self._needs_log = True
        self._awaited: float | None = None  # the moment up to which the log has to be read
        self._attempts = 0  # at the present removals
        self._has_removals = False  # in the turn that is under way

    def _due_prefix(self, flow: Flow) -> str:
        return self._selection.members.due_prefix(flow.name)

    def concerns(self, flow: Flow) -> bool:
        """Return whether the flow's rows can move, or make others move."""
        return flow.entity in self._selection.shape.joins

    # -- the tables

    def reason_to_wait(self, worker: Worker) -> Reason | None:
        """It is a check of each flow."""
        if self._clock.monotonic() >= self._look_at:
            with self._pipeline.lock:
                self._look()
        reason = self._reason
        if worker.flows[0].name == next(iter(self._lists)):
            is_unusable = reason is not None and reason.condition is conditions.SUBSET
            worker.warn([f"{self._system} gets no changes. {reason.sentence}"] if reason and is_unusable else [])
            worker.details["notes"] = self._notes
        return reason

    def _look(self) -> None:
        """Begin to build the graph again if the condition now applies in another way."""
        systems = sorted({flow.system for flow in self._origins.values()})
        models = state.digest([each.value for name in systems for each in self._store.bucket.items(f"{MODELS}{name}/")])
        if models != self._models or self._reason or self._selection.may_be_filled():
            self._reason, self._models = self._lack_of_names(systems) or self._take_shape(), models
            self._notes = self._selection.notes
        if self._shape and not self._building and not self._selection.members.rule(next(iter(self._flows))):
            self._build(self._shape)  # a node with an older file has dropped the members
        self._look_at = self._clock.monotonic() + LOOK_SECONDS

    def _lack_of_names(self, systems: Sequence[str]) -> Reason | None:
        """A renamed column would seem to be dropped until the hub has reloaded."""
        namings = grouped(self._pipeline.config.namings, lambda naming: naming.system)
        outdated = (name for name in systems if stored_namings(self._store, name) != namings.get(name, []))
        return next(map(conditions.MIGRATION.about, outdated), None)

    def _take_shape(self) -> Reason | None:
        tables = stored_tables(self._pipeline.config, self._store)
        is_new = not any(map(self._selection.members.rule, self._flows))
        for entity, flow in self._origins.items():
            if entity not in tables:
                return conditions.COLUMNS.about(flow.resource)
            if is_new and flow.backfill and not was_ever_read(self._store, flow.name):
                return conditions.BACKFILL.about(flow.name)  # the first copy of a parent needs all its children
        try:
            shape = self._selection.shape_of(tables)
        except Unusable as error:
            return conditions.SUBSET.about(str(error))
        if shape != self._shape:
            self._build(shape)
        return None

    def _build(self, shape: Shape) -> None:
        self._shape, self._building = shape, self._selection.build(shape, partial(self._note_moves, {}))
        self._needs_log = True
        self._clear.clear()

    def go_on_building(self, worker: Worker) -> Steps[bool]:
        """It is a chore of each flow."""
        while self._building is not None:
            if worker.stopping:
                raise MustWait(conditions.SELECTION.about(self._system))
            with self._pipeline.lock:
                self._take_step()
            worker.wait_for(conditions.SELECTION.about(self._system) if self._building else None)
            yield 0
        return False

    def _take_step(self) -> None:
        try:
            if self._building is not None:
                next(self._building)
        except StopIteration:
            self._building = None
        except Exception:
            self._build(self._selection.shape)  # a generator that has failed would seem to have finished
            raise

    # -- a turn

    def begin_turn(self, dues: Mapping[str, Due]) -> bool:
        """Return whether the turn may take changes.  `dues` are by flow."""
        self._clear -= dues.keys()
        self._taken |= dict.fromkeys(dues, 0)
        if not self._follow(CHANGES_AT_ONCE):
            for due in dues.values():
                due.has_more = True
            return False
        if self._awaited is None and (self._needs_log or self._has_removals or self._selection.moves.has_departures()):
            self._awaited, self._needs_log, self._has_removals = self._source.unread_moment(), False, False
        if self._awaited is None:
            return True
        if not self._source.has_read_until(self._awaited):
            return False
        self._look()  # a row that has lost a column would seem to have left
        return self._reason is None and self._building is None

    def _follow(self, most: float) -> bool:
        try:
            return self._building is None and self._selection.follow(most)
        except PageMissing:
            self._build(self._selection.shape)
            return False

    def add_moves(self, dues: Mapping[str, Due], copying: set[str]) -> bool:
        """Make the rows due that have moved.  Returns whether there are any, apart from those of first copies.

        The flows that are `copying` may always remove rows, since a changed file needs no departure to remove one.
        """
        is_current = self._follow(math.inf)
        if is_current and (self._awaited is not None or self._selection.moves.has_departures()):
            self._clear |= dues.keys()
        self._clear, self._awaited = self._clear | copying, None
        note = partial(self._note_moves, {name: set(due.keys) for name, due in dues.items()})
        while is_current and self._selection.store_moves(note):
            pass
        for name, due in dues.items():
            lists = self._lists[name][: COPIED_LISTS_MAX if name in copying else None]
            self._taken[name] = len(lists)
            if lists:
                due.keys = list(dict.fromkeys([*due.keys, *(k for e in lists for k in self._store.rows.get(e, ()))]))
            if len(lists) < len(self._lists[name]) or not is_current:
                due.is_all, due.has_more = False, True
        return any(self._taken[name] for name in dues.keys() - copying)

    def _note_moves(self, due: Mapping[str, set[str]], entity: str, moves: list[Move]) -> None:
        """A new member that is `due` in a flow anyway needs no list."""
        for flow in self._flows.get(entity, ()):
            known = due.get(flow.name, ())
            self._selection.members.note_causes(flow.name, {each.key: each.by_edit for each in moves})
            self._with_causes.update(flow.name for each in moves if each.by_edit)
            self._add_list(flow, [each.key for each in moves if not (each.is_member and each.key in known)])

    def _add_list(self, flow: Flow, keys: list[str]) -> None:
        for start in range(0, len(keys), KEYS_AT_ONCE):
            name = self._due_prefix(flow) + self._clock.unique_id()
            self._store.rows.put(name, keys[start : start + KEYS_AT_ONCE])
            self._lists[flow.name].append(name)

    def repeat_turn(self) -> None:
        """The turn leaves its records to the next, which has to await the log again before it removes any."""
        with self._pipeline.lock:
            self._needs_log |= bool(self._clear)

    def end_turn(self, dues: Mapping[str, Due], copying: set[str]) -> None:
        """All that the turn has taken is delivered.  A flow that is `copying` needs the causes for its retries."""
        with self._pipeline.lock:
            if not self._clear.isdisjoint(dues):
                self._clear, self._attempts = self._clear - dues.keys(), 0
            for name, due in dues.items():
                lists, taken = self._lists[name], 0 if due.is_partial else self._taken.pop(name, 0)
                self._store.rows.delete_all(lists[:taken])
                del lists[:taken]
                due.is_all &= not lists
                if due.is_all and name in self._with_causes and name not in copying:
                    self._selection.members.forget_causes(name)
                    self._with_causes.remove(name)

    # -- removals

    def postpone_removals(self, flow: Flow, keys: list[str], *, are_merged: bool) -> set[str]:
        """Return those of the rows that a two-way flow may not remove yet.  They are due in a later turn.

        Raises MustWait for a while unless the system's edits of them `are_merged`.
        """
        moves, is_clear, self._has_removals = self._selection.moves, flow.name in self._clear, True
        if is_clear and not are_merged:
            self.call_off_removals(UNMERGED_ATTEMPTS)
        postponed = [key for key in keys if not (is_clear and moves.is_outside(flow.entity, key))]
        self._add_list(flow, postponed)
        return set(postponed)

    def call_off_removals(self, attempts_max: int = REFUSED_ATTEMPTS) -> None:
        """Raise MustWait, and so undo the transaction, for as long as unread edits may be in their way."""
        self._attempts += self._is_fresh_attempt()
        if self._attempts <= attempts_max:
            raise MustWait(conditions.LAST_EDITS.about(self._system))

    def _is_fresh_attempt(self) -> bool:
        """Return whether the edits that were in the way of the last attempt that counted can have been merged."""
        if self._pipeline.merging:
            return not self._pipeline.is_cut_off()
        return merge_requests.renew(self._store.rows, self._system)
