"""Checks each connection of a running hub to one system, and acts on what it finds."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextlib import closing, suppress

from msgspec.structs import replace

from crdtsync.hub.config.checks import connector_with_state
from crdtsync.hub.connector import Connector, Unavailable
from crdtsync.hub.kit.identities import Identity, Mark
from crdtsync.hub.records.claims import Claims
from crdtsync.hub.recovery import restored_hub
from crdtsync.hub.recovery.open_gaps import GapKind
from crdtsync.hub.rules.identity import checks, judgement, known
from crdtsync.hub.rules.identity.judgement import Verdict
from crdtsync.hub.rules.identity.known import Known
from crdtsync.hub.rules.identity.questions import Question
from crdtsync.hub.rules.identity.relocation import note_relocation
from crdtsync.hub.rules.identity.witnesses import Witnesses
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import heartbeats
from crdtsync.hub.store.logs.verifications import ensure_pass

log = logging.getLogger("crdtsync.hub")

QUOTA_SECONDS = 60.0  # for which one look serves all tasks, where requests use up a quota
RELOAD_SECONDS = 60.0  # for which a database that has lost its mark gets none, if its ids can do without
REFUSED_SECONDS = 600.0  # before a mark is offered again to a system that has refused one


class InDoubt(Unavailable):
    """Another system answers at the address than the one that the hub knows."""


class Guard:
    """Guards one term of a system's role.  All its tasks share it."""

    def __init__(
        self,
        pipeline: Pipeline,
        witnesses: Witnesses,
        system: str,
        note_move: Callable[[], None],
        note_restart: Callable[[], None],
        note_doubt: Callable[[], None],
    ) -> None:
        """`note_move` is called when the system has moved, and has brought the hub's latest mark.

        `note_restart` is called when its server has restarted, or another one has taken over.
        `note_doubt` is called when a doubt has begun or ended.
        """
        self._pipeline, self._store, self.system, self._note_move = pipeline, pipeline.state, system, note_move
        self._note_restart, self._note_doubt = note_restart, note_doubt
        self._witnesses, self._flows = witnesses, pipeline.config.flows_of(system)
        self._question = Question(self._store, pipeline.config, system)
        self._lock = threading.Lock()  # for whatever changes `Known` or the mark
        self._passed_at: float | None = None  # by the monotonic clock; None before the first time
        self._reserved_at: float | None = None  # when the counter of the next mark was stored
        self._is_mark_due = True
        self.is_mark_postponed = False  # by the connector
        self._no_mark_before = 0.0  # by the monotonic clock
        self.doubt = ""  # while there is one, no task may use the system

    def admit(self, connector: Connector, *, has_failed: bool) -> None:
        """Call it before a new connector is used.  Raises InDoubt, and Unavailable if the system does not answer."""
        self.require_no_doubt()
        is_recent = self._passed_at is not None and self._pipeline.clock.monotonic() < self._passed_at + QUOTA_SECONDS
        if connector.scans_cheaply or has_failed or not is_recent:
            self.check(connector)

    def require_no_doubt(self) -> None:
        if doubt := self.doubt:
            raise InDoubt(doubt)

    def check(self, connector: Connector) -> None:
        """Like `admit`, but it always asks the system, and so can end a doubt."""
        try:
            if not self._is_unchanged(connector) or self._passed_at is None or self.doubt or self._question.is_asked:
                with self._lock:
                    self._settle(connector)
                    self._passed_at = self._pipeline.clock.monotonic()
        except InDoubt:
            raise
        except Unavailable:
            self._note_failure()
            raise
        self._passed_at = self._pipeline.clock.monotonic()

    def _is_unchanged(self, connector: Connector) -> bool:
        """The usual case.  It takes no lock, so that the tasks do not wait for each other to connect."""
        before, found = known.load(self._store, self.system), checks.identify(connector)
        return found is None or (before is not None and before.updated(found) == before)

    def _note_failure(self) -> None:
        """A standby that takes over from a server that has failed is no clone, whenever it was promoted."""
        if self._passed_at is not None and not self.doubt:
            with self._lock:
                if (before := known.load(self._store, self.system)) is not None and before.busy:
                    known.save(self._store, self.system, replace(before, busy=0))

    # -- what the system is

    def _settle(self, connector: Connector) -> None:
        before, found = known.load(self._store, self.system), checks.identify(connector)
        if found is None:
            self._witnesses.heard(self.system, has_mark=False)
            return
        verdict = checks.verdict_on(self._store, connector, before, found)
        if before is None and verdict.kind != "doubt":
            renaming = checks.judge_by_former_names(self._pipeline.config, self._store, self.system, found)
            verdict = renaming or self._judge_by_other_positions(found)
        if verdict.kind == "doubt" and not self._question.is_confirmed(found):
            reason = self._pipeline.config.redact(checks.explain(self.system, verdict.reason))
            conflict = self._question.ask(found, reason, is_renamed=verdict.is_renamed)
            self._set_doubt(f"{reason} See: crdtsync hub conflicts show {conflict}")
            raise InDoubt(self.doubt)
        # The consequences are stored first, so that a crash in between only repeats them.
        self._note_consequences(before or Known.new(self._pipeline.clock.random), found, verdict)
        after = (before or Known.new(self._pipeline.clock.random)).updated(found)
        if before is not None and (after.instance, after.history) != (before.instance, before.history):
            self._note_restart()
            self._look_for_lost_writes()
        if after != before:
            known.save(self._store, self.system, after)
        if self._store.rows.get(known.RETURNED + self.system):
            self._store.rows.delete(known.RETURNED + self.system)
        self._question.withdraw(f"The known {self.system} answers again.")
        self._witnesses.heard(self.system, has_mark=bool(after.left))
        if verdict.kind in ("doubt", "successor"):
            self._no_mark_before = 0
        self._is_mark_due |= verdict.kind != "same" or after.counter != (before or after).counter
        # A dump that is being loaded brings the table of marks, and fails if the hub has created that meanwhile.
        may_be_loading = verdict.kind == "went back" and not (after.left or connector.keeps_only_copies)
        if may_be_loading and found.ids and found.are_ids_unique:
            self._no_mark_before = self._pipeline.clock.monotonic() + RELOAD_SECONDS
        if self._is_mark_due and not (may_be_loading and found.is_empty):
            is_routine = verdict.kind == "same" and after == before
            self._leave_mark(connector, may_wait=is_routine)
        self._is_mark_due = False
        self._set_doubt("")

    def _set_doubt(self, doubt: str) -> None:
        if doubt != self.doubt:
            self.doubt = doubt
            self._note_doubt()

    def _judge_by_other_positions(self, found: Identity) -> Verdict:
        """A target has no position of its own.  It may be the very server that another system's log came from."""
        config = self._pipeline.config
        for name, system in config.systems.items():
            if name == self.system or system.type != config.systems[self.system].type:
                continue
            if known.load(self._store, name) or self._store.rows.get(f"{state.POSITIONS}{name}/stream") is None:
                continue
            with suppress(Unavailable), closing(connector_with_state(config, name, self._store)) as other:
                theirs = checks.identify(other)
                is_displaced = theirs is not None and judgement.judge_by_position(theirs).kind == "doubt"
                if theirs is not None and is_displaced and theirs.ids_in_position.items() <= found.ids.items():
                    reason = f"Found {judgement.describe(found)}, whose log the hub has read as the system {name}."
                    return Verdict("doubt", f"{reason} Were the addresses exchanged?")
        return Verdict("same")

    def _note_consequences(self, before: Known, found: Identity, verdict: Verdict) -> None:
        system, counter, pipeline = self.system, before.counter_in(found), self._pipeline
        # A standby's position may be behind what its predecessor had confirmed, and a running stream's is.
        is_at_rest = self._passed_at is None and pipeline.layouts.standing.alone and pipeline.config.partition is None
        if self._store.rows.get(known.RETURNED + system):
            restored_hub.note_return(pipeline, system, self._witnesses.state_time)
        elif counter > before.counter or (found.is_past_position and is_at_rest):
            restored_hub.note_restore(pipeline, system, self._witnesses.state_time)
        if verdict.kind == "doubt":
            log.warning("%s has moved to %s, as a person has confirmed", system, judgement.describe(found))
            note_relocation(pipeline.config, self._store, system, before, found)
            for flow in () if counter else self._flows:
                if flow.outbound and not pipeline.config.two_way(flow):
                    Claims(self._store, flow).survey_again()
            if 0 < counter == before.counter:
                self._note_move()
            self._verify("restored" if counter < before.left else "lost", f"{system} has moved.", counter)
        elif verdict.kind == "went back":
            reason = f"{system} has gone back to an earlier state: it lacks the hub's last mark."
            self._verify("restored", reason, counter)

    def _verify(self, kind: GapKind, reason: str, counter: int) -> None:
        """`kind` is for the flows that read.  `counter` is that of the system's mark, or 0 if it has none."""
        for flow in self._flows:
            own_kind = kind if flow.inbound else "lost"
            restored_hub.verify_at_once(self._pipeline, flow, own_kind, reason, lacks_mark=not counter)

    def _look_for_lost_writes(self) -> None:
        """A restart may have been a restore to just the hub's position in the log, which neither that nor a mark shows.

        It has then lost the writes whose echoes were unread.  The next regular pass finds those, if there is one.
        """
        for flow in filter(self._pipeline.config.two_way, self._flows):
            ensure_pass(self._store, flow)

    # -- the mark

    @property
    def has_waiting_mark(self) -> bool:
        """Return whether a mark is postponed, or waits until its counter has reached the nodes that could take over."""
        return self.is_mark_postponed or self._reserved_at is not None

    def renew_mark(self, connector: Connector, *, busy: float = 0, is_stopping: bool = False) -> None:
        """`check`, and leave a higher mark.  The system has had changes after the time `busy`."""
        self.check(connector)
        with self._lock:
            if (before := known.load(self._store, self.system)) is None:
                return
            if busy > before.busy:
                known.save(self._store, self.system, replace(before, busy=busy))
            self._leave_mark(connector, may_wait=True, is_stopping=is_stopping)

    def _leave_mark(self, connector: Connector, *, may_wait: bool, is_stopping: bool = False) -> None:
        """A counter is on disk, and with the standbys, before it is used.  Otherwise a crash would be a restore."""
        current, self.is_mark_postponed = known.load(self._store, self.system), False
        if (
            current is None
            or not connector.can("leave_mark")
            or self._pipeline.clock.monotonic() < self._no_mark_before
        ):
            return
        if may_wait and current.left and connector.postpones_mark(is_stopping=is_stopping):
            self.is_mark_postponed = True
            return
        if self._reserved_at is None or current.counter <= current.left:
            known.save(self._store, self.system, current := replace(current, counter=current.counter + 1))
            self._store.node.sync()
            self._reserved_at = self._pipeline.clock.time()
        is_first = current.counter == 1  # a standby that lacks the counter lacks the hub's id too
        # A hub that has started at the same moment runs the system too, and has not yet said what it has seen.
        has_new_rival = self._pipeline.layouts.standing.alone and heartbeats.standbys(self._store, connector.system)
        is_replicated = heartbeats.replicated_until(self._store, connector.system) >= self._reserved_at
        if is_first or (is_replicated and not has_new_rival):
            self._reserved_at = None
            if connector.leave_mark(Mark(current.hub, self.system, current.counter)):
                known.save(self._store, self.system, replace(current, left=current.counter))
            elif not current.left and current.instance:  # the role may not, unless the database does not exist yet
                self._no_mark_before = self._pipeline.clock.monotonic() + REFUSED_SECONDS
