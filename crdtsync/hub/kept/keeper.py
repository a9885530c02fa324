"""Saves the rows that one flow is about to destroy, and puts them back for an undo."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Write
from crdtsync.hub.gate.policy import Cause
from crdtsync.hub.pipeline import Pipeline
from crdtsync.hub.whole_rows import WholeRow


class Keeper:
    """One for each outbound flow.  It is called in the writer's thread, maybe within its transaction."""

    def __init__(self, pipeline: Pipeline, route: Route) -> None:
        self._pipeline, self._route = pipeline, route

    def keep(self, connector: Connector, cause: Cause, doomed: Sequence[tuple[Write, WholeRow]]) -> None:
        """Save rows that are about to be deleted or overwritten, with their cascades."""

    def restore(self, connector: Connector, writes: Sequence[Write]) -> None:
        """An undo is about to write these records.  Put back the kept rows of those that it creates again."""
