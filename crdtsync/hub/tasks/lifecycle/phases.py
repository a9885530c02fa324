"""The phases of a flow's life.  No phase is stored: each follows from rows that the hub keeps anyway."""

from __future__ import annotations

from collections.abc import Collection
from enum import StrEnum
from typing import NamedTuple


class Phase(StrEnum):
    """A flow is in the first of these that applies."""

    NEEDS_PERSON = "needs_person"
    DRAINING = "draining"
    RECOVERING = "recovering"
    PREPARING = "preparing"
    COPYING = "copying"
    CATCHING_UP = "catching_up"
    FOLLOWING = "following"


MEANINGS = {
    Phase.NEEDS_PERSON: (
        "An open conflict about the flow or its system is waiting for your decision. See `crdtsync hub conflicts list`."
    ),
    Phase.DRAINING: (
        "The flow is stopping because the hub is being reloaded or removed, or because another node is taking over. "
        "A flow that has finished its first copy is also in this phase while it delivers its last changes for "
        "`hub remove`."
    ),
    Phase.RECOVERING: (
        "Changes are missing from a system's log, or something was restored, and the hub has not yet compared the "
        "system's rows with its own records."
    ),
    Phase.PREPARING: "The flow has not begun its first copy, or the hub is still getting the flow's system ready.",
    Phase.COPYING: (
        "The flow's first copy or a later backfill is in progress, or its new table still lacks keys or indexes."
    ),
    Phase.CATCHING_UP: "The flow has a backlog that is more than 10 s old, or is waiting for a log to be read.",
    Phase.FOLLOWING: "The flow passes changes on as they arrive.",
}
BEHIND_SECONDS = 10  # the age of a backlog from which a flow is catching up


class Facts(NamedTuple):
    """Holds what is stored about one direction of a flow."""

    has_question: bool
    has_begun: bool  # its first copy, if it gets one
    is_copying: bool
    seconds_behind: float
    is_being_removed: bool  # `hub remove` awaits its pending changes


def phase_of(facts: Facts, imposed: Collection[Phase | None]) -> Phase:
    """Return the flow's phase.  `imposed` are those of the condition for which it waits, and of a recovery."""
    has_copy = facts.has_begun and not facts.is_copying  # which a removal has to await too
    applies = {
        Phase.NEEDS_PERSON: facts.has_question,
        Phase.DRAINING: facts.is_being_removed and has_copy and {Phase.RECOVERING, Phase.PREPARING}.isdisjoint(imposed),
        Phase.RECOVERING: False,  # it is only ever imposed
        Phase.PREPARING: not facts.has_begun,
        Phase.COPYING: facts.is_copying,
        Phase.CATCHING_UP: facts.seconds_behind > BEHIND_SECONDS,
    }
    return next((phase for phase, holds in applies.items() if holds or phase in imposed), Phase.FOLLOWING)


def earliest(phases: list[str]) -> str:
    """Return the phase of a flow whose partitions are in these."""
    return next((phase.value for phase in Phase if phase in phases), Phase.FOLLOWING.value)
