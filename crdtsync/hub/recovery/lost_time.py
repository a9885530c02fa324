"""These rows say which flows a restored hub has yet to read again.  `restored_hub.py` writes them."""

from __future__ import annotations

from crdtsync.hub.store import state
from crdtsync.hub.store.state import Rows

RESTORED = state.ROOT + "restored"  # when the hub last noticed its restore, or last finished reading a flow again
OUTDATED = RESTORED + "/"  # + inbound flow: when the restore was noticed
LOST_SINCE = state.ROOT + "lost-since/"  # + such a flow: when the restored state was last current


def lost_since(rows: Rows, flow: str) -> float:
    """Return when a restored hub's state was last current, or 0 once it has read this flow again."""
    return 0 if rows.get(OUTDATED + flow) is None else float(rows.get(LOST_SINCE + flow, 0))
