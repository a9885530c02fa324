"""Notes the rows that a target has before a one-way flow's first write to it.  They are not the hub's.

The rows of a table that has been two-way are the hub's.  A restricted flow lists those too, since it deletes and moves
only the rows that it knows the target to have.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Event, Unavailable
from crdtsync.hub.kit.connector_faults import check_page
from crdtsync.hub.kit.gate_policy import Harm, judge
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.records.claims import UNSURVEYED, Claims, Survey
from crdtsync.hub.stages.gate.addresses import holds_records
from crdtsync.hub.stages.partitions.keys import own_events
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

STEP_SECONDS = 0.5  # after which the other flows of a database get a turn
WRITE_ONLY = (
    "Before its first write, the hub lists the target's own rows. If it may not read them, and may overwrite them, "
    'set `existing = "overwrite"` on the flow.'
)


class Surveyor:
    """Surveys the target of one flow.  Only the task that writes the flow advances it."""

    def __init__(self, store: State, route: Route, note_own: Callable[[list[str]], None], *, can_list: bool) -> None:
        """`note_own` gets the keys of the listed rows if those are the hub's."""
        self._clock, self._note_own = store.clock, note_own
        self._route, self._flow, self._claims = route, route.flow, Claims(store, route.flow)
        self._is_needed, self._can_list = holds_records(route.flow) and not route.two_way, can_list
        self._position: Any = None

    @property
    def is_done(self) -> bool:
        if not self._is_needed:
            return True
        survey = self._claims.survey()
        return survey is not None and survey.is_done and not survey.has_unlisted_rows

    def advance(self, connector: Callable[[], Connector]) -> None:
        """Go on for a moment, unless it is done.  Raises Unavailable."""
        if self.is_done:
            return
        survey = self._claims.survey() or Survey()
        fingerprint = survey.fingerprint or self._route.fingerprint
        try:
            if self._can_list and not self._list_some(connector(), are_own=survey.is_done):
                return
        except NotImplementedError:
            pass
        except Unavailable as error:
            self._position = None
            if judge(self._flow, Harm(survey.cause, 1, foreign=1)).action != "pass":
                if self._flow.verify:
                    raise
                raise Unavailable(f"{error} {WRITE_ONLY}", retry_after=error.retry_after) from error.__cause__ or error
            # It may overwrite any row, and need not wait for a right that its role may never get.
            log.debug("%s: the rows of the target cannot be listed: %s", self._flow.name, type(error).__name__)
            fingerprint = UNSURVEYED
        self._claims.store_survey(Survey(True, survey.cause, fingerprint, self._clock.time()))
        self._position = None

    def _list_some(self, connector: Connector, *, are_own: bool) -> bool:
        """Returns whether it has come to the end."""
        if self._position is None and self._claims.any and not are_own:
            self._claims.drop([key for key, _ in self._claims.items()])
        note = self._note_own if are_own else self._claims.note_foreign
        deadline = self._clock.monotonic() + STEP_SECONDS
        for page in connector.scan(self._flow, self._position):
            check_page(page, "scan")
            note(list(self._keys(own_events(self._route, page.events))))
            if page.events and page.position is not None and self._clock.monotonic() > deadline:
                self._position = page.position
                return False
        return True

    def _keys(self, events: list[Event]) -> Iterator[str]:
        for event in events:
            with suppress(Invalid):
                if not (event.deleted or event.error) and (key := self._route.mapper.key(event.data)) is not None:
                    yield key

    def note_delivered(self) -> None:
        """The flow, as it is now, has delivered all its records."""
        survey = self._claims.survey() if self._is_needed else None
        if survey is not None and survey.is_done and survey.fingerprint != self._route.fingerprint:
            self._claims.store_survey(replace(survey, fingerprint=self._route.fingerprint))
