"""One saga for one record, as a state machine.

The steps are called in order.  If one is refused, the earlier ones are compensated, the latest first.  One that times
out may have been done, so it is compensated too.  A compensation that fails does not stop the others, and the run then
ends as `failed`.

A step without a compensation cannot be taken back, so it is repeated until it has an answer.  A run has a *doubt*
if a repeat could do harm.  It then makes no call and does not time out, until a person has decided.
"""

from __future__ import annotations

import uuid
from typing import Literal

from msgspec import Struct

from crdtsync.hub.spec import Step
from crdtsync.hub.store.links.edit import NEVER

RunState = Literal["running", "compensating", "completed", "compensated", "failed", "skipped"]
STATES = ("running", "compensating", "completed", "compensated", "failed", "held", "skipped")  # as they are shown
DELETED = "The record was deleted."
CANCELLED = "The record matches `cancel_when`."

Action = Literal["retry", "retry_with_new_key", "skip", "compensate"]  # what a person can decide
Doubt = Literal["expired", "cancelled", "unclear", "restored"]
DOUBTS: dict[Doubt, str] = {
    "expired": "{call} may have been done, and {system} may have forgotten its key, so a repeat could do it twice.",
    "cancelled": "{call} has no answer from {system} and no compensation, and the record matches `cancel_when`.",
    "unclear": "{call} waits, since `cancel_when` fails for the record.",
    "restored": "{call} was under way in the backup from which the hub was restored. The saga may have gone on, or "
    "been compensated, since then.",
}


class Call(Struct, frozen=True):
    """A step of a run, or its compensation."""

    run: str  # its id
    step: Step
    is_compensation: bool = False
    new_keys: dict[str, int] = {}  # see `Run.new_keys`

    @property
    def name(self) -> str:
        return self.step.name + "/compensation" * self.is_compensation

    @property
    def id(self) -> str:
        """The idempotency key.  Any node computes the same."""
        number = self.new_keys.get(self.name)
        return str(uuid.uuid5(uuid.UUID(self.run), f"{self.name}/{number}" if number else self.name))

    @property
    def title(self) -> str:
        return f"The compensation of {self.step.name}" if self.is_compensation else f"The step {self.step.name}"


class Run(Struct, omit_defaults=True):
    """A `Run()` with the defaults marks an old record that was skipped."""

    state: RunState = "skipped"
    id: str = ""  # a UUID
    number: int = 0  # 1 for the first run of the record's key, 2 for the second
    steps: list[Step] = []  # as the file had them at its start.  Empty once it has ended
    position: int = 0  # of the step that is being called or compensated
    # The record at its start, since a repeated call must have the same body.  Cleared once no step needs it.
    values: bytes = b""  # packed
    personal: str = ""  # its personal fields, sealed
    related: bytes = b""  # the records of the steps' `related`, packed
    cancel_when: str = ""  # as the file had it at its start
    reason: str = ""  # why it does not complete
    failed: list[str] = []  # the steps whose compensations have failed
    kept: list[str] = []  # the steps that stay done although it does not complete, since they have no compensation
    started: float = 0
    updated: float = 0
    new_keys: dict[str, int] = {}  # by a call's name, how often a person has given it another idempotency key
    decisions: int = 0  # that people have made about it
    retried_at: float = 0  # when a person last had it go on
    notes_sending: bool = False  # its calls have rows under `SENT`, which those of release 0.5 lack
    # About its present call:
    timeouts: int = 0  # of a step that cannot be taken back
    doubt: Doubt | None = None
    allowed_at: float = 0  # when a person has had it repeated although its key may be forgotten
    ignores_cancellation: bool = False  # a person has had it sent despite `cancel_when`
    # About its record:
    matches: bool = True  # it has matched `where` when it was last looked at
    deleted_at: float = NEVER  # its last deletion before the run
    is_gone: bool = False  # it was deleted or renamed, so a record with its key may be another
    hold: str = ""  # why a person has to say whether a further run starts
    epoch: tuple[int, str] = (0, "")  # of the coordinator that has stored it; see `storage.py`

    @property
    def shown_state(self) -> str:
        return "held" if self.hold or self.doubt else self.state

    @property
    def shown_reason(self) -> str:
        if self.doubt and (call := self.call):
            text = DOUBTS[self.doubt].format(call=call.title, system=call.step.system)
            return f"{text} The record was deleted or renamed." if self.is_gone else text
        return self.hold or self.reason

    @property
    def stage(self) -> str:
        """Identifies what the run is waiting for, so that a request about an earlier stage can be ignored."""
        return f"{self.call.id if self.call else self.id}/{self.state}/{self.decisions}"

    @property
    def known_since(self) -> float:
        """A restore after this time may have lost some of the run's calls."""
        return max(self.started, self.retried_at)

    @property
    def call(self) -> Call | None:
        """The call whose answer the run is waiting for, or None if it has ended."""
        if self.state not in ("running", "compensating"):
            return None
        return Call(self.id, self.steps[self.position], self.state == "compensating", self.new_keys)

    def succeed(self) -> None:
        """Advance after the present call has succeeded."""
        if self.state == "compensating":
            self._compensate(self.position - 1)
        elif self.position == len(self.steps) - 1:
            self.reason = ""
            self._end("completed")
        elif self.reason:
            self._compensate(self.position)
        else:
            self._move("running", self.position + 1)

    def fail(self, reason: str) -> None:
        """Advance after the present step was refused, or its compensation has failed."""
        if self.state == "compensating":
            self.failed = [*self.failed, self.steps[self.position].name]
        else:
            self.reason = reason
        self._compensate(self.position - 1)

    def cancel(self, reason: str) -> None:
        """Begin to compensate a running run.  Its present step may or may not have been done."""
        self.reason = reason
        if self.steps[self.position].compensation:
            self._compensate(self.position)

    def withdraw(self, reason: str) -> None:
        """Begin to compensate a running run.  If its present step has no compensation, that counts as not done."""
        self.reason = reason
        self._compensate(self.position if self.steps[self.position].compensation else self.position - 1)

    def retry(self, now: float) -> None:
        """Have the present call sent again, despite its doubt."""
        if self.doubt == "expired":
            self.allowed_at = now
        elif self.doubt in ("cancelled", "unclear"):
            self.ignores_cancellation = True
        self.doubt, self.timeouts, self.retried_at = None, 0, now

    def renew_key(self, call: Call) -> None:
        self.new_keys = self.new_keys | {call.name: self.new_keys.get(call.name, 0) + 1}

    def compensate_again(self, steps: list[Step]) -> None:
        """Reopen a failed run, to call the compensations of these steps."""
        self.steps, self.failed = steps, [name for name in self.failed if all(name != step.name for step in steps)]
        self._compensate(len(steps) - 1)

    def abandon(self, reason: str) -> list[Call]:
        """End a running run as failed.  Returns the compensations that a person has to decide about."""
        calls = [Call(self.id, step, True, self.new_keys) for step in self.steps[: self.position] if step.compensation]
        self.reason, self.failed = reason, [call.step.name for call in calls]
        self._note_kept(self.position - 1)
        self._end("failed")
        return calls

    def make_up(self, step: str) -> None:
        """Record that a failed compensation has succeeded in a replay."""
        self.failed = [name for name in self.failed if name != step]
        if self.state == "failed" and not self.failed:
            self.state = "compensated"

    def _compensate(self, last: int) -> None:
        """Go on with the latest step up to this position that has a compensation."""
        if self.state == "running":
            self._note_kept(last)
        positions = [position for position in range(last + 1) if self.steps[position].compensation]
        if positions:
            self._move("compensating", positions[-1])
        else:
            self._end("failed" if self.failed else "compensated")

    def _note_kept(self, last: int) -> None:
        self.kept = [step.name for step in self.steps[: last + 1] if not step.compensation]
        if self.kept:
            self.reason += f" These steps stay done, since they have no compensation: {', '.join(self.kept)}."

    def _end(self, state: RunState) -> None:
        self.steps = []
        self._move(state, 0)

    def _move(self, state: RunState, position: int) -> None:
        self.state, self.position = state, position
        self.timeouts, self.doubt, self.allowed_at, self.ignores_cancellation = 0, None, 0, False
        if state != "running":
            self.values, self.personal, self.related, self.cancel_when = b"", "", b"", ""
