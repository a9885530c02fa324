"""The features that other members advertise, kept in the side file `features`.

Member records in the WAL and the row table do not include features.
"""

from __future__ import annotations

from collections import Counter

import msgspec

from crdtsync.membership.records import Members
from crdtsync.storage.util.sidefile import SideFile
from crdtsync.storage.wal.disk import Disk

FILE = "features"
Entry = tuple[int, tuple[str, ...]]  # a node's incarnation, and its features in that incarnation


class MemberFeatures:
    """Saves the features of member records, and puts them back after recovery."""

    def __init__(self, disk: Disk, counters: Counter[str], own_node: str) -> None:
        self._file = SideFile(disk, FILE, dict[str, Entry], counters)
        self._own_node = own_node  # advertises its features again at every start
        self._saved = self._file.read()

    def restore(self, members: Members) -> Members:
        """Return the recovered member records with their features added."""
        restored = dict(members)
        for node, (start, features) in self._saved.items():
            # The file is written first, so it may be ahead of the WAL. If it is behind, writing it failed, and the
            # member may have been downgraded since.
            if node in members and start >= members[node].start:
                restored[node] = msgspec.structs.replace(members[node], features=features)
        return restored

    def save(self, members: Members) -> None:
        """Write the file if the records differ from it."""
        others = (record for record in members.values() if record.features and record.node != self._own_node)
        table = {record.node: (record.start, record.features) for record in others}
        if table != self._saved and self._file.write(table):
            self._saved = table
