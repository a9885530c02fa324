"""Answers the call by which a hub makes sure that another member has its writes. That member need not run a hub."""

from __future__ import annotations

from typing import Protocol

from crdtsync.errors import WaitTimeout

TOKEN_SECONDS = 0.02


class Member(Protocol):
    """What it needs of a `Node`."""

    def wait_for(self, token: str, timeout: float | None = None) -> None: ...
    def sync(self) -> None: ...


def confirm(node: Member, _caller: str, token: bytes) -> bytes:
    """Return the token once its writes are on disk, or nothing if the caller has to ask again."""
    try:
        node.wait_for(token.decode(), TOKEN_SECONDS)
    except WaitTimeout:
        return b""
    node.sync()
    return token
