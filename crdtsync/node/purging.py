"""Answers the call by which a hub has a member rewrite its files after an erasure. The member need not run a hub."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Protocol

from crdtsync.errors import TableFailed

TOKEN_SECONDS = 60.0


class Member(Protocol):
    """What it needs of a `Node`."""

    @property
    def name(self) -> str: ...
    @property
    def rescue(self) -> Any: ...
    def wait_for(self, token: str, timeout: float | None = None) -> None: ...
    def compact(self) -> object: ...


def purge(node: Member, path: str | None, _caller: str, token: bytes) -> bytes:
    """Compact the node once it has a token's writes. Return a line for each file that may still have deleted values."""
    if token:
        node.wait_for(token.decode(), TOKEN_SECONDS)
    return "\n".join(_compact(node, path)).encode(errors="replace")


def _compact(node: Member, path: str | None) -> Iterator[str]:
    try:
        node.compact()
    except TableFailed as error:  # as on Windows. Other errors, such as a full disk, may pass
        yield f"On {node.name}: {error.message} {error.hint}"
    # These may be the only copy of other data, so a person has to decide.
    if node.rescue.names():
        yield f"The rescue files of {node.name} may have the record. See `crdtsync rescue show`."
    for file in sorted(Path(path).glob("**/*.damaged")) if path else ():
        yield f"The file {file} on {node.name} may have the record. Delete it."
