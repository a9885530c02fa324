"""The client's session: what it has written, and optionally read. A node must have all of it before it is used.

The session is the join of the version vectors in all response tokens. A store that has never had a peer issues tokens
under its own name and calls its own actor 0, so they mean nothing elsewhere. After its first peer it issues them under
the cluster id, and `renewal` lists the buckets that need a new token from that same node.

Where members hold different buckets, a node needs only the session's entry for the bucket of each call.

A join would keep every actor for ever, including the retired ones. So a long entry is replaced by the token of a call
that the node answered after catching up with that entry, because such a token implies all that the node had.
"""

from __future__ import annotations

import threading

from crdtsync.client.core.nodes import Instance
from crdtsync.clocks.tokens import Clocks, make_token, open_token

SURPLUS_MAX = 16  # actors that a bucket's entry may have beyond a token that implies it


class Session:
    """The join of all tokens that the client has received. Thread-safe."""

    def __init__(self, mode: str) -> None:
        self.mode = mode  # none | writes | reads
        self._lock = threading.Lock()
        self._origin: int | str | None = None
        self._clocks: Clocks = {}
        self._version = 0  # incremented on every change
        self._changed_at: dict[str, int] = {}  # the version at which each bucket's entry last changed
        self._last = self._token = ""  # the last token received; the cached joined token
        self._renewal: list[str] = []
        self.lost = False  # a renewal failed, so no node can be shown to have the entire session

    @property
    def version(self) -> int:
        """A number that grows with every change."""
        return self._version

    def note(self, token: str, instance: Instance | None = None, implies: int = 0) -> None:
        """Join a token. `instance` has everything that it covers. Raises InvalidToken.

        In its own buckets, the token implies the session as of the `version` in `implies`.
        """
        if not token or token == self._last or self.mode == "none":
            return
        origin, clocks = open_token(token)
        with self._lock:
            held = instance is not None and not instance.partial and instance.session_version == self._version
            self._last = token
            if origin != self._origin:
                self._renewal += self._clocks
                self._origin, self._clocks, self._token = origin, {}, ""
                self._version += 1
            for name, clock in clocks.items():
                in_step = instance is not None and instance.partial and self.held_by(instance, name)
                if len(self._clocks.get(name, ())) > len(clock) + SURPLUS_MAX and self._changed_at[name] <= implies:
                    self._clocks[name] = {}
                self._join(name, clock)
                if in_step and instance is not None:
                    instance.bucket_versions[name] = self._version
            if held and instance is not None:
                instance.session_version = self._version

    def _join(self, name: str, clock: dict[int, int]) -> None:
        mine = self._clocks.setdefault(name, {})
        later = {actor: seq for actor, seq in clock.items() if seq > mine.get(actor, 0)}
        if later:
            mine.update(later)
            self._token = ""
            self._version += 1
            self._changed_at[name] = self._version

    def held_by(self, instance: Instance, bucket: str = "") -> bool:
        """Return whether the node is known to have what a call on `bucket`, or on all buckets, needs of the session."""
        if not instance.partial:
            return instance.session_version == self._version
        needed = self._changed_at.get(bucket, 0) if bucket and not self.lost else self._version
        return instance.bucket_versions.get(bucket, 0) >= needed

    def token_for(self, instance: Instance, bucket: str) -> tuple[str, int]:
        """Return the token that the node must reach for a call on `bucket`, and the version for `caught_up`."""
        if not instance.partial or not bucket:
            return self.token()
        with self._lock:
            clock, origin = self._clocks.get(bucket), self._origin
            return make_token(origin, {bucket: clock}) if clock and origin is not None else "", self._version

    def caught_up(self, instance: Instance, bucket: str, version: int) -> None:
        """Record that the node has reached the token from `token_for`."""
        if instance.partial:
            instance.bucket_versions[bucket] = version
        else:
            instance.session_version = version

    def token(self) -> tuple[str, int]:
        """Return the session as one token ("" if it is empty), and its version."""
        with self._lock:
            if not self._token and self._clocks and self._origin is not None:
                self._token = make_token(self._origin, self._clocks)
            return self._token, self._version

    def renewal(self) -> list[str]:
        """Return and clear the buckets that need a new token from the node that issued the last one."""
        if not self._renewal:
            return []
        with self._lock:
            buckets, self._renewal = self._renewal, []
            return list(dict.fromkeys(buckets))

    def lose(self) -> None:
        """Record that a renewal failed."""
        with self._lock:
            self.lost = True
            self._version += 1

    def forget(self) -> None:
        """Reset to an empty session."""
        with self._lock:
            self.lost = False
            self._origin, self._clocks, self._last, self._token, self._renewal = None, {}, "", "", []
            self._version += 1
