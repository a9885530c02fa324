"""What both the source's and the sink's contract require of `identity` and `leave_mark`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from crdtsync.hub import Identity, Mark
from crdtsync.testing.connectors.harness import Harness

OWN, OTHER = "contract-hub", "another-hub"


def identity_of(harness: Harness, system: Any) -> Identity:
    """From a new instance.  The case is skipped if the connector has no `identity`."""
    __tracebackhide__ = True
    with harness.connector(system) as connector:
        if not connector.can("identity"):
            pytest.skip("The connector has no `identity`.")
        found = connector.identity()
    assert isinstance(found, Identity), "`identity` must return an Identity(ids, address)."
    texts = [found.address, *found.ids, *found.ids.values()]
    assert all(isinstance(text, str) and text for text in texts), "An address and ids are texts that are not empty."
    return found


def assert_identity_lasts(harness: Harness, system: Any, add_records: Callable[[], None]) -> None:
    """`add_records` returns once the system has some, and leaves no hub running."""
    __tracebackhide__ = True
    before = identity_of(harness, system)
    add_records()
    after = identity_of(harness, system)
    assert (after.ids, after.address) == (before.ids, before.address), "`identity` changed with ordinary writes."
    assert not after.is_empty, "`Identity.is_empty` is set, although the system has records that a write would destroy."
    name = next(iter(harness.config(system.toml).systems))
    marks = [Mark(OWN, name, 1), Mark(OTHER, name, 7), Mark(OWN, name, 2**40)]
    with harness.connector(system) as connector:
        is_marked = connector.can("leave_mark") and all(connector.leave_mark(mark) for mark in marks)
    if is_marked:
        found = [mark for mark in identity_of(harness, system).marks if mark.hub in (OWN, OTHER)]
        assert sorted(found, key=lambda mark: mark.counter) == marks[1:], (
            f"`identity` shows the marks {found}. A mark replaces that of the same hub and system, and no other."
        )
