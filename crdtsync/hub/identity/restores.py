"""A hub whose state was put back to an earlier copy writes nothing until it has read its sources again."""

from __future__ import annotations

from crdtsync.hub import state
from crdtsync.hub.pipeline import Pipeline
from crdtsync.hub.spec import Flow

RESTORED = state.ROOT + "restored"


def why_writes_wait(pipeline: Pipeline, flow: Flow) -> str:
    """Empty if an outbound flow may write now.  Ask before each batch, once the connector has been obtained."""
    return str(pipeline.state.rows.get(RESTORED, ""))
