"""A measurement of something that can fill up.  Heartbeats carry them to the history, and to the forecasts."""

from __future__ import annotations

from typing import Any, Literal

import msgspec
from msgspec import Struct


class Gauge(Struct, frozen=True):
    """It is stored as a dict."""

    kind: Literal["slot", "disk", "ids"]
    owner: str  # the system, or for a disk the node
    name: str  # of the slot or the sequence
    used: int  # bytes or ids
    limit: int | None  # None if the system sets none
    remedy: str = ""  # empty if nobody has to act when it is full

    @property
    def key(self) -> str:
        return f"{self.kind}/{self.owner}/{self.name}"

    def as_row(self) -> dict[str, Any]:
        return msgspec.structs.asdict(self)
