"""Access control with real nodes and clients of the first release, which does not enforce it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import crdtsync
from crdtsync.access import guard_of
from crdtsync.errors import UnsupportedByMember
from tests.access.conftest import Secured
from tests.system.integration.released import Released, ReleasedError, unpack_release
from tests.system.integration.waiting import until


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Released]:
    released = Released(unpack_release(tmp_path_factory.mktemp("released")))
    yield released
    released.stop()


def test_its_client_understands_a_denial(old: Released, secured: Secured) -> None:
    with pytest.raises(ReleasedError, match="Denied: Access control is on"):
        old(f"crdtsync.connect({secured.server.address!r})")


@pytest.mark.long
def test_its_node_cannot_join_while_on_and_prevents_enabling_once_a_member(old: Released, tmp_path: Path) -> None:
    with crdtsync.open(None, name="new", listen="127.0.0.1:0") as node:
        registry = guard_of(node).registry
        registry.grant("alice", ["reader"])
        registry.set_enabled(True)
        with pytest.raises(ReleasedError, match="access control enabled"):
            old.open(tmp_path / "refused", name="refused", join=[node.address], join_timeout=15.0)
        registry.set_enabled(False)
        old.open(tmp_path / "old", name="old", join=[node.address], join_timeout=60.0)
        with pytest.raises(UnsupportedByMember, match="does not enforce access control: 'old'"):
            registry.set_enabled(True)
        registry.create_token("alice")
        until(lambda: old("node.digest()") == node.digest(), 60)
        old("node.close()")
