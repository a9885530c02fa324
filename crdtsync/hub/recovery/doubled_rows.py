"""Reports the rows of a table without a key that a lost log may have doubled.

Such a row is known by its values, and MySQL does not log what a foreign key changes.  So a cascade makes a new row in
each database.  If one of them edits its row, only its log says that the other's is outdated.  Without that log both
rows pass for new ones, and the hub cannot tell which to delete.  Nor can it tell them from rows that are really new.
A missing row may be one that the hub has deleted itself, but a deletion also succeeds if the row had changed before.
"""

from __future__ import annotations

from collections.abc import Collection

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.records.work import Work
from crdtsync.hub.recovery.open_gaps import OpenGap, open_gap
from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.logs import verifications

RECOVERY_SECONDS = 600  # within which a recovered change of key sets off the cascade in another database
EXAMPLES_MAX = 5
WHY = "The hub cannot tell whether they are the same rows, or which form is the later one."


def report_doubles(
    pipeline: Pipeline, route: Route, gap: OpenGap, new: Collection[str], missing: Collection[str]
) -> None:
    """Ask a person if this table has replaced rows by `new` ones, and another has replaced the same by others."""
    store, flow = pipeline.state, route.flow
    readers = [pipeline.routes[each.name] for each in pipeline.config.flows_about(flow.entity) if each.inbound]
    has_lost_log = any(_has_lost_log(pipeline, each, gap.since - RECOVERY_SECONDS) for each in readers)
    if not (new and has_lost_log and any(_has_unlogged_cascades(pipeline, each) for each in readers)):
        return
    work, others = Work(store), [each.link_prefix for each in readers if each.link_prefix != route.link_prefix]

    def is_changed_elsewhere(key: str) -> bool:
        return any(EXISTS in work.link(work.record(flow.entity, key), prefix).edits for prefix in others)

    def is_deleted_elsewhere(key: str) -> bool:
        links = (work.link(work.record(flow.entity, key), prefix) for prefix in others)
        return any(EXISTS in link.edits and not link.edits[EXISTS].value for link in links)

    doubles = [key for key in sorted(new) if not is_changed_elsewhere(key)]
    if (
        doubles
        and any(map(is_deleted_elsewhere, missing))
        and not flow_conflicts.open_conflicts_of(store, flow.name, "gap")
    ):
        reason = (
            f"A foreign key may have changed rows of {flow.resource}, which has no key, and a log is lost. "
            f"{flow.system} has new rows, and lacks rows that another database has changed or deleted. If they are "
            "the same rows, the table may now have them in two forms. Among the new rows: "
            f"{', '.join(doubles[:EXAMPLES_MAX])}. If you find a row in two forms, delete the outdated one in any "
            "database."
        )
        flow_conflicts.open_conflict(store, flow, "gap", reason, keep="Leave the remaining rows as they are.", why=WHY)


def _has_unlogged_cascades(pipeline: Pipeline, route: Route) -> bool:
    flow = route.flow
    model = load_model(pipeline.state, flow.system, flow.resource)
    actions = {
        action for key in (model.table.foreign_keys if model else ()) for action in (key.on_update, key.on_delete)
    }
    return pipeline.config.systems[flow.system].type == "mysql" and not actions <= {"NO ACTION", "RESTRICT"}


def _has_lost_log(pipeline: Pipeline, route: Route, since: float) -> bool:
    gap = open_gap(pipeline.state, route.flow.name)
    report = verifications.load_report(pipeline.state, route.flow.name, route.fingerprint)
    return bool(gap and gap.lost_at) or (report is not None and report.recovered >= since)
