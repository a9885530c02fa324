"""Which node wrote under which actor id, kept in the side file `writers`."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Mapping
from itertools import islice

from crdtsync.storage.util.sidefile import SideFile
from crdtsync.storage.wal.disk import Disk

FILE = "writers"


class Writers:
    """Node names by actor id. An actor never moves to another node, so the first name recorded for it is final."""

    def __init__(self, disk: Disk, counters: Counter[str], actors_max: int) -> None:
        self._file = SideFile(disk, FILE, dict[int, str], counters)
        self._counters, self._actors_max = counters, actors_max
        self._lock = threading.RLock()  # the engine and a local writer may both add names
        self._unsaved = False
        self.names = self._file.read()

    def add(self, names: Mapping[int, str]) -> None:
        """Record the names that are new, durably if the disk has room."""
        new = {actor: node for actor, node in names.items() if actor not in self.names}
        if not new:
            return
        with self._lock:
            room = max(self._actors_max - len(self.names), 0)
            if len(new) > room:
                self._counters["writer_names_dropped"] += len(new) - room
            if room:
                self._unsaved = True
                self.names.update(islice(new.items(), room))
                self.save()

    def save(self) -> None:
        """Write the file if it lacks a name."""
        with self._lock:
            if self._unsaved:
                self._unsaved = not self._file.write(self.names)
