"""Builds a saga's dead letters.  Their field `saga` has all that a replay needs, since the run may be gone by then."""

from __future__ import annotations

from typing import Any

import msgspec

from crdtsync.hub.config.sagas import flow_name
from crdtsync.hub.stages.sagas.runs import Call
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import dead_letters

Letter = dict[str, Any]

TO_COMPENSATE = "Replay this letter to send the compensation, or undo the step by hand and drop the letter."
TO_START = "Replay this letter to start the saga, or drop it."


def row_of(saga: str, key: str, call: Call | None) -> str:
    """Return the row key of the letter about a call, or about a held record if `call` is None."""
    return f"{state.DEAD_LETTERS}s{state.digest(saga, call.id if call else key)[:15]}"


def of_compensation(now: float, saga: str, key: str, call: Call, reason: str) -> Letter:
    payload = {"step": call.step.name, "compensation": call.step.compensation, "saga": call.run}
    return _letter(now, saga, key, call, call.step.system) | {"reason": f"{reason} {TO_COMPENSATE}", "payload": payload}


def of_hold(now: float, saga: str, key: str, system: str, reason: str) -> Letter:
    """Return the letter about a held record.  `system` is that of the first step."""
    return _letter(now, saga, key, None, system) | {"reason": f"{reason} {TO_START}"}


def of_doubt(now: float, saga: str, key: str, call: Call, reason: str) -> Letter:
    """Return a report about a step that may have been done, for a run that has nothing to compensate."""
    return _letter(now, saga, key, call, call.step.system) | {"kind": "report", "reason": reason}


def replayed_call(request: dict[str, Any]) -> Call | None:
    """Return the call that a letter's replay asks for, or None if it asks to start a held record."""
    call: Call | None = msgspec.convert(request["saga"]["call"], Call | None)
    return call


def _letter(now: float, saga: str, key: str, call: Call | None, system: str) -> Letter:
    id = row_of(saga, key, call).removeprefix(state.DEAD_LETTERS)
    details = {"flow": flow_name(saga, system), "entity": saga, "key": key, "saga": {"call": msgspec.to_builtins(call)}}
    return dead_letters.letter(id, now, "delivery", system, None) | details
