"""Many counters through kept handles: crdtsync's and Loro's, which have the same `increment` and `value`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crdtsync.devtools.bench.adapters.embedded import Embedded
from crdtsync.devtools.bench.adapters.loro_doc import Loro


class EmbeddedCounters(Embedded):
    """PN-counters."""

    title = "crdtsync, embedded, counters"

    def counters(self, keys: Sequence[str]) -> list[Any]:
        """Return a handle for each key."""
        return [self.node.pncounter(key) for key in keys]

    def end_round(self) -> None:
        """Do nothing: each increment has already been committed."""


class LoroCounters(Loro):
    """Counters of one document."""

    title = "Loro, a commit per round"

    def counters(self, keys: Sequence[str]) -> list[Any]:
        """Return a handle for each key."""
        return [self.document.get_counter(key) for key in keys]

    def end_round(self) -> None:
        """Commit the increments of one round."""
        self.document.commit()
