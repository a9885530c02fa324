"""The dead letters of one flow's writes.  A record has at most one, which its next successful delivery removes."""

from __future__ import annotations

import logging

from crdtsync.hub import state
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result
from crdtsync.hub.links.edit import Snapshot
from crdtsync.hub.logs import dead_letters
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.pages import Item
from crdtsync.hub.pipeline import Pipeline
from crdtsync.hub.records.stored import read_published
from crdtsync.hub.records.work import Work

log = logging.getLogger("crdtsync.hub")


class Failures:
    def __init__(self, pipeline: Pipeline, route: Route) -> None:
        self._pipeline, self._flow, self._fields = pipeline, route.flow, route.mapper.fields
        prefix = state.DEAD_LETTERS + dead_letters.delivery_id(route.flow, "")[:5]
        self.any = next(iter(pipeline.state.bucket.keys(prefix)), None) is not None  # the flow may have dead letters

    def note(self, work: Work, item: Item, result: Result, attempts: int) -> None:
        """Keep a record's dead letter in step with its last result."""
        if result.status == "rejected":
            self._add(work, item, result.reason, attempts)
        elif result.status == "ok" and self.any:
            work.late[state.DEAD_LETTERS + dead_letters.delivery_id(self._flow, item.write.key)] = None

    def _add(self, work: Work, item: Item, message: str, attempts: int) -> None:
        flow, write, reason = self._flow, item.write, self.scrub(message, item)
        id = dead_letters.delivery_id(flow, write.key)
        log.warning("%s: %s:%s is dead letter %s: %s", flow.name, flow.entity, write.key, id, reason)
        self.any = True
        work.early[state.DEAD_LETTERS + id] = dead_letters.letter(
            id,
            "delivery",
            flow.system,
            flow,
            key=write.key,
            reason=reason,
            attempts=attempts or 1,
            correlation=write.correlation,
            payload=None if write.deleted else item.values,
        )

    def scrub(self, message: str, *items: Item) -> str:
        """A system's message without secrets, and without the personal data of the items, which it may quote."""
        if self._flow.pii and self._fields.personal:
            prefix = state.merged_prefix(self._flow.entity)
            rows = self._pipeline.state.rows.packed(prefix, [item.write.key for item in items])
            for item, row in zip(items, rows, strict=True):
                for values in (item.values, read_published(row).values):
                    for text in _personal_texts(self._fields, values):
                        message = message.replace(text, "***")
        return self._pipeline.config.redact(message)[:2000]


def _personal_texts(fields: Fields, values: Snapshot) -> list[str]:
    """The texts within the personal fields, longest first."""
    try:
        pending = list(fields.unseal({name: values[name] for name in fields.personal & values.keys()}).values())
    except ValueError:
        return []
    found = []
    while pending:
        value = pending.pop()
        if isinstance(value, dict | list):
            pending += value.values() if isinstance(value, dict) else value
        elif value is not None and len(str(value)) > 1:
            found.append(str(value))
    return sorted(found, key=len, reverse=True)
