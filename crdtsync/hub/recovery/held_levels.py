"""Has the stock levels that `doubted_counts.py` holds compared, once all sources of their entity are read again."""

from __future__ import annotations

from itertools import islice

from crdtsync.hub.recovery.doubted_counts import HELD_LEVELS
from crdtsync.hub.recovery.lost_time import lost_since
from crdtsync.hub.recovery.open_gaps import is_compared, open_gap
from crdtsync.hub.spec import Flow
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.store import state

RECORDS_AT_ONCE = 250  # under the pipeline's lock


def compare_held_levels(pipeline: Pipeline) -> bool | None:
    """Merge some of the held records.  Returns False if all have to wait, and None without any."""
    store, has_compared = pipeline.state, None
    for entity in (name for name, merger in pipeline.mergers.items() if merger.fields.ledgers):
        prefix = f"{HELD_LEVELS}{entity}:"
        if not (held := list(islice(store.bucket.keys(prefix), RECORDS_AT_ONCE))):
            continue
        has_compared = False
        with pipeline.work() as work:
            if not any(_is_being_read(pipeline, flow) for flow in pipeline.config.flows_about(entity) if flow.inbound):
                work.late |= dict.fromkeys(held)
                for record in work.records(entity, [key.removeprefix(prefix) for key in held]):
                    record.touch(())
                return True
    return has_compared


def _is_being_read(pipeline: Pipeline, flow: Flow) -> bool:
    store, fingerprint = pipeline.state, pipeline.routes[flow.name].fingerprint
    if (gap := open_gap(store, flow.name)) and gap.hides_edits:
        return not is_compared(store, flow.name, fingerprint, gap)
    backfill = store.rows.get(state.BACKFILLS + flow.name)
    return bool(lost_since(store.rows, flow.name) or (backfill and backfill["finished"] is None))
