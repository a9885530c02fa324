"""A served node with access control on, and clients of its users."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.access import guard_of
from crdtsync.access.policy import Rule


class Secured:
    """A node with its server. Both listeners are on loopback, so callers are identified by their tokens."""

    def __init__(self, stack: ExitStack, path: Path | None = None) -> None:
        self._stack = stack
        self.node = stack.enter_context(crdtsync.open(path, name="a"))
        self.server = stack.enter_context(crdtsync.serve(self.node, admin="127.0.0.1:0"))
        self.guard = guard_of(self.node)
        self.registry = self.guard.registry
        self.registry.set_enabled(True)

    def token(self, user: str, *permissions: str | Rule) -> str:
        """Create a user with these roles and rules, and return a token."""
        self.registry.allow(f"user:{user}", [each for each in permissions if isinstance(each, Rule)])
        self.registry.grant(user, [f"user:{user}", *(each for each in permissions if isinstance(each, str))])
        return self.registry.create_token(user)[0]

    def client(self, user: str, *permissions: str | Rule, **settings: Any) -> crdtsync.Client:
        token = self.token(user, *permissions)
        return self._stack.enter_context(crdtsync.connect(self.server.admin_address, token=token, **settings))

    def log(self, **filters: Any) -> list[tuple[str, str, str, str]]:
        """Return (user, action, target, outcome) of the audit entries."""
        entries = self.guard.audit.tail(1000, **filters)
        return [(entry["user"], entry["action"], entry["target"], entry["outcome"]) for entry in entries]


@pytest.fixture
def secured() -> Iterator[Secured]:
    with ExitStack() as stack:
        yield Secured(stack)
