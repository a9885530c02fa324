"""Finds the missing lines whose order is going to be created again without a question.

After a gap, a person decides about each missing row whose insert has had no answer.  A failed node's notes of such
inserts arrive only when it is back, which can be after the orders were compared and before their lines are.  A question
about those lines alone would leave their order without them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.hub.config.routes import Route
from crdtsync.hub.operations.comparison import Mismatch
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.extension import extension_of
from crdtsync.hub.rules.ids.enforced import EnforcedKeys
from crdtsync.hub.safety.verification.passes import Job


def lines_of_repeated_documents(job: Job, missing: Sequence[Mismatch]) -> set[str]:
    """Return the keys of those of the `missing` records that are inserted together with their document's own row."""
    work, keys = Work(job.pipeline.state), set[str]()
    for field, route in _compared_documents(job) if missing else ():
        lines = [each for each in missing if each.merged.values.get(field) is not None]
        documents = work.records(route.flow.entity, [str(each.merged.values[field]) for each in lines])
        for line, document in zip(lines, documents, strict=True):
            if work.link(document, route.link_prefix).has_unanswered_creation:
                keys.add(line.key)
    return keys


def _compared_documents(job: Job) -> Iterator[tuple[str, Route]]:
    """Yield each field that refers to a line's document, with the route of that table, unless it awaits a pass."""
    config, store, flow = job.pipeline.config, job.pipeline.state, job.side.flow
    parts_of = extension_of(config).document_parts
    for field, parent in EnforcedKeys.as_last_seen(config, store, flow.system).by_entity()[flow.entity].items():
        for reader in config.flows_about(parent) if flow.entity in parts_of(config, store, parent) else ():
            route = job.pipeline.routes[reader.name]
            if reader.inbound and reader.system == flow.system and not job.source.gaps.holds_writes(route):
                yield field, route
