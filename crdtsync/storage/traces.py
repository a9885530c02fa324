"""Records what a write has done, so that it can be taken back if another node has made the same write."""

from __future__ import annotations

from crdtsync.datatypes import uploads
from crdtsync.rows.txn import put_value
from crdtsync.storage.core import Core
from crdtsync.storage.identity import Identity
from crdtsync.storage.txn import Txn


class Traces:
    """Writes the traces that `node/light/duplicates.py` compares."""

    def __init__(self, core: Core, identity: Identity) -> None:
        self._core, self._identity = core, identity

    def put(self, txn: Txn, write: bytes, payload: bytes) -> None:
        """Add a trace of this transaction's events to those under the prefix `write`."""
        if txn.actor != self._core.writer.own:  # an incarnation's actor otherwise gets its id only at the first commit
            self._identity.claim_writer(txn.actor)
        actor = self._core.actors.ids[txn.actor]
        put_value(txn, write + uploads.number_bytes(actor) + uploads.number_bytes(txn.next), payload)
