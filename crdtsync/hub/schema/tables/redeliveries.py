"""Has the rows that a system has refused delivered again once its schema has changed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.catalogue import Catalogue
from crdtsync.hub.operations import actions
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

SECOND_RETRY_SECONDS = 15.0  # for the refusals that were still under way when a schema changed


class Redeliveries:
    def __init__(self, store: State, system: str) -> None:
        self._store, self._system = store, system
        self._second_retries: dict[str, tuple[float, list[Flow]]] = {}  # by the system whose change was the cause
        self._retried_version = ""  # of the system's schema, when its dead letters were last tried again

    def retry(self, flows: Sequence[Flow]) -> None:
        keys: dict[str, list[str]] = defaultdict(list)
        for _, letter in self._store.rows.items(state.DEAD_LETTERS):
            if letter["kind"] == "delivery":
                keys[letter["flow"]].append(letter["key"])
        for flow in flows:
            for some in chunks(keys[flow.name], flow.batch_size):
                actions.deliver_again(self._store, flow.name, some)

    def retry_later(self, cause: str, flows: list[Flow]) -> None:
        self._second_retries[cause] = self._store.clock.monotonic() + SECOND_RETRY_SECONDS, flows

    def retry_due(self, now: float) -> None:
        for cause, (due, flows) in list(self._second_retries.items()):
            if due <= now:
                self.retry(flows)
                del self._second_retries[cause]

    def retry_after_migration(self, catalogue: Catalogue, flows: list[Flow]) -> None:
        """The system's own migration may have removed the rule that has refused a row."""
        has_letters = next(iter(self._store.bucket.keys(state.DEAD_LETTERS)), None) is not None
        if flows and has_letters and (version := catalogue.schema_version()) != self._retried_version:
            self.retry(flows)
            if self._retried_version:
                self.retry_later(self._system, flows)
            self._retried_version = version
