"""Lets the pass over a branch's table that may have gone back wait until the branch's earlier edits are merged.

The pass finds what a restore has undone by comparing rows with records.  An order that was entered offline has no
record yet.  Nobody would be asked about it, and a later pass would take its absence for a deletion.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.operations.comparison import KEYS_AT_ONCE
from crdtsync.hub.operations.reading import chunks
from crdtsync.hub.records.unmerged import is_merged
from crdtsync.hub.recovery.gaps import FAILING_SECONDS_MAX
from crdtsync.hub.safety.verification.passes import Job
from crdtsync.hub.tasks.steps import Steps

LOOK_SECONDS = 0.5


def await_merges(job: Job) -> Steps[None]:
    """Wait for as long as the node is cut off, and otherwise for as long as the merges make progress."""
    pipeline, prefix = job.pipeline, job.side.route.link_prefix
    if not job.side.route.rules.at_branch:
        return
    for keys in chunks((key.removeprefix(prefix) for key in pipeline.state.bucket.keys(prefix)), KEYS_AT_ONCE):
        waiting, since = _unmerged(job, keys), pipeline.clock.monotonic()
        while waiting:
            yield LOOK_SECONDS
            job.timing.go_on()
            if pipeline.is_cut_off():
                since = pipeline.clock.monotonic()
            elif pipeline.clock.monotonic() > since + FAILING_SECONDS_MAX:
                return
            else:  # any merge will do, since a product that sells all the time always has a further edit
                waiting &= _unmerged(job, sorted(key for key, _ in waiting))
        yield 0
        job.timing.go_on()


def _unmerged(job: Job, keys: Sequence[str]) -> set[tuple[str, str | None]]:
    """Return the keys of the records that lack edits of the branch, each with the id of the last that it has taken."""
    name, states = job.side.flow.link, zip(keys, job.side.states(job.pipeline.state, list(keys)), strict=True)
    return {(key, merged.inputs.get(name)) for key, (merged, link) in states if not is_merged(merged, name, link)}
