"""Decides from failed dials whether a node's own TLS files are why it has no peers."""

from __future__ import annotations

from typing import NamedTuple

from crdtsync.security.diagnosis import Diagnosis
from crdtsync.support.clock import monotonic

KEPT_SECONDS = 60.0  # an address that is no longer dialled stops counting after this time
CONFIRMATIONS = 2  # equal diagnoses in a row; a peer that is shutting down can look like a rejection once
OURS_MAY_BE_WRONG = ("refused_ours", "wrong_ca")
DISTRUST = (*OURS_MAY_BE_WRONG, "expired", "wrong_role", "plaintext")


class Rejection(NamedTuple):
    """The latest diagnosis of one address."""

    diagnosis: Diagnosis
    times: int
    at: float


class Rejections:
    """The addresses at which trust fails. One thread writes, and any thread may read."""

    def __init__(self) -> None:
        self._latest: dict[str, Rejection] = {}

    def record(self, address: str, diagnosis: Diagnosis | None) -> None:
        """Record the diagnosis of a failed dial, or None for a successful one."""
        latest = self._recent()
        before = latest.pop(address, None)
        if diagnosis is not None and diagnosis.code in DISTRUST:
            times = before.times if before is not None and before.diagnosis.code == diagnosis.code else 0
            latest[address] = Rejection(diagnosis, times + 1, monotonic())
        self._latest = latest

    def confirmed(self) -> dict[str, Diagnosis]:
        """Return the diagnosis of each address at which trust has failed repeatedly."""
        return {address: each.diagnosis for address, each in self._recent().items() if each.times >= CONFIRMATIONS}

    def reason(self) -> str:
        """Return why this node's files are at fault, or "".

        They are if a peer rejects our certificate, or if several peers have a CA that we do not trust. One such peer is
        not enough, because both sides would blame themselves.
        """
        confirmed = [each for each in self.confirmed().values() if each.code in OURS_MAY_BE_WRONG]
        blamed = confirmed if len(confirmed) > 1 else [each for each in confirmed if each.code == "refused_ours"]
        return f"The node's TLS files cut it off from its peers: {blamed[0].text}" if blamed else ""

    def _recent(self) -> dict[str, Rejection]:
        oldest = monotonic() - KEPT_SECONDS
        return {address: each for address, each in self._latest.items() if each.at > oldest}
