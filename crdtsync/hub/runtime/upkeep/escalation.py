"""Notifies the webhooks of `[[hub.escalation]]` of conflicts that stay open.

A level gets `conflict.escalated` once a conflict has been open for its `after`, and `conflict.overdue` at the deadline.
The conflict's row lists what was delivered, so a notice is sent at least once, and repeats have the same id.
"""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import closing
from typing import Any

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.httpclient import HttpClient
from crdtsync.hub.connectors.standard_webhooks import sign
from crdtsync.hub.kit import jsontext
from crdtsync.hub.operations.incidents import with_masked_results
from crdtsync.hub.operations.reading import instant
from crdtsync.hub.operations.views import shown_conflict
from crdtsync.hub.spec import Escalation, HubConfig
from crdtsync.hub.stages.core.lock import FairLock
from crdtsync.hub.stages.core.worker import DEFAULTS, Worker, backoff
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Steps

log = logging.getLogger("crdtsync.hub")

Row = dict[str, Any]
INTERVAL = 0.25
REST_FACTOR = 10  # with very many open conflicts, searching them takes at most a tenth of the time
TIMEOUT = 10
NOTICES_AT_ONCE = 100  # for one level, before the others get their turn


class Level:
    """One webhook.  It backs off on its own, so that it holds up no other level."""

    def __init__(self, number: int, spec: Escalation) -> None:
        self.number, self.spec = number, spec
        self.error, self.failures, self.retry_at = "", 0, 0.0
        self.refused: Counter[str] = Counter()  # by conflict; these go last, so that one does not block the rest

    def due(self, row: Row, now: float) -> str:
        """The kind of notice that a conflict needs, or ""."""
        if row["priority"] >= self.spec.min_priority:
            for kind, at in (("escalated", row["time"] + self.spec.after), ("overdue", row["deadline"])):
                if at <= now and f"{kind}-{self.number}" not in row.get("notified", ()):
                    return kind
        return ""


class Escalator:
    def __init__(self, config: HubConfig, store: State, lock: FairLock) -> None:
        self._config, self._rows, self._clock, self._lock = config, store.rows, store.clock, lock
        self._levels = [Level(number, spec) for number, spec in enumerate(config.hub.escalation, 1)]

    def run(self, worker: Worker) -> Steps[None]:
        with closing(HttpClient(timeout=TIMEOUT, advises=False)) as client:
            while not worker.stopping:
                began, now = self._clock.processor_time(), self._clock.time()
                rows = [row for _, row in self._rows.items(state.OPEN_CONFLICTS)]
                searched = self._clock.processor_time() - began
                for level in self._levels:
                    if self._clock.monotonic() >= level.retry_at:
                        self._serve(worker, client, level, [row for row in rows if level.due(row, now)])
                worker.error = " ".join(level.error for level in self._levels if level.error)
                yield max(INTERVAL, REST_FACTOR * searched)

    def _serve(self, worker: Worker, client: HttpClient, level: Level, rows: list[Row]) -> None:
        rows.sort(key=lambda row: (level.refused[row["id"]], -row["priority"], row["deadline"]))
        for id in (row["id"] for row in rows[:NOTICES_AT_ONCE]):
            row = self._rows.get(state.OPEN_CONFLICTS + id)
            if worker.stopping or row is None:
                continue
            kind = level.due(row, self._clock.time())
            try:
                self._send(client, level, kind, row)
            except (Unavailable, ValueError) as error:
                self._failed(level, id, error)
                return
            with self._lock:
                if not worker.stopping and (row := self._rows.get(state.OPEN_CONFLICTS + id)):
                    row["notified"] = [*row.get("notified", ()), f"{kind}-{level.number}"]
                    self._rows.put(state.OPEN_CONFLICTS + id, row | {"level": max(row["level"], level.number)})
        level.error, level.failures = "", 0
        level.refused.clear()

    def _send(self, client: HttpClient, level: Level, kind: str, row: Row) -> None:
        entity, url = self._config.entities.get(row["entity"]), level.spec.url
        personal = entity is not None and row["field"] in entity.fields and entity.fields[row["field"]].pii
        row = with_masked_results(row, self._config.entities)
        conflict = shown_conflict(row, personal=personal) | {"level": level.number}
        timestamp = instant(self._clock.time())
        body = jsontext.dumps({"type": f"conflict.{kind}", "timestamp": timestamp, "data": conflict})
        id = f"{row['id']}-{kind}-{level.number}"
        headers = sign(level.spec.secret, id, body) if level.spec.secret else {"webhook-id": id}
        try:
            response = client.request("POST", url, headers={"content-type": "application/json", **headers}, body=body)
        except Unavailable as error:  # its message has the URL's path, which for chat services is the secret
            raise Unavailable(f"No response: {str(error).partition(' failed: ')[2].replace(url, 'its URL')}") from None
        if not 200 <= response.status < 300:
            raise Unavailable(f"It answered HTTP {response.status}.", retry_after=response.retry_after)

    def _failed(self, level: Level, id: str, error: Exception) -> None:
        message = self._config.redact(f"Level {level.number} cannot be notified. {error}")
        if message != level.error:
            log.warning("Escalation: %s", message)
        level.error, level.failures = message, level.failures + 1
        level.refused[id] += 1
        pause = backoff(DEFAULTS, level.failures, self._clock.random)
        level.retry_at = self._clock.monotonic() + max(pause, getattr(error, "retry_after", 0))
