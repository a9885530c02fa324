"""The simulator's view of retirement: the events that nodes write on their own, and the size of what remains."""

from __future__ import annotations

from collections import Counter

from crdtsync import kernels
from crdtsync.devtools.sim.checkers import Checkers
from crdtsync.devtools.sim.decode import row_name
from crdtsync.devtools.sim.disk import SimCrash
from crdtsync.devtools.sim.history import counter_of
from crdtsync.devtools.sim.replica import SimReplica
from crdtsync.rows.packed import Row
from crdtsync.storage.retirements import SEALED


def record_marker_events(node: SimReplica, checkers: Checkers) -> None:
    """Report every retirement, seal and fold that a node's new process writes to the checkers."""
    write = node.store.retirements.write

    def recorded(bucket: str, marker: int, rows: list[Row]) -> None:
        changes = [(key, node.image(bucket, key), image) for key, image in rows]
        before = node.clock(bucket).get(marker, 0)
        try:
            write(bucket, marker, rows)
        except SimCrash:
            checkers.marker_wrote(node, bucket, marker, changes)
            checkers.history(bucket).excuse(marker, before)
            raise
        checkers.marker_wrote(node, bucket, marker, changes)

    node.store.retirements.write = recorded  # type: ignore[method-assign]


def not_shrunk(node: SimReplica, bucket: str, checkers: Checkers, running: set[int], retire_after: int) -> str:
    """Return "" if a bucket's version vector and counters have no more entries than retirement leaves, else which has.

    `running` are the actors of the running processes.
    """
    markers, listed = checkers.history(bucket).retirements.keys(), node.store.buckets.clock(bucket).keys()
    if len(ended := listed - running - markers) >= (1 if listed & markers else retire_after):
        return f"{len(ended)} ended actors in the version vector of {bucket} at {node.name}"
    if len(listed & markers) > 1:
        return f"{len(listed & markers)} markers in the version vector of {bucket} at {node.name}"
    retirements = node.store.retirements
    unfinished = (marker for marker in markers if retirements.sealed(bucket, marker) == SEALED)
    kept = listed | {actor for marker in unfinished for actor in retirements.retired(bucket, marker)}
    retired = Counter(
        counter_of(row_name(key, image, node.actor_id))
        for key, image in node.rows(bucket)
        if kernels.row_kind(image) == kernels.CELL and node.actor_id(kernels.row_cell(image)[0]) not in kept
    )
    for counter, cells in retired.items():
        if cells > node.store.config.cells_kept:
            return f"{cells} cells of retired actors in {counter!r} of {bucket} at {node.name}"
    return ""
